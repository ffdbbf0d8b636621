# Production sizes on Amazon S3: 19 CPUs, 59 GiB of memory and 550 GiB of volumes.
# docs/guides/kubernetes.md prepares the bucket and its Secret.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: shop
  namespace: shop
spec:
  mustSurvive: Zone # waits for nodes in three zones; with fewer zones, write Node
  postgres:
    majorVersion: 18
    hba: ["hostnossl all all all reject"] # clients must use TLS
  bootstrap:
    initdb:
      database: shop
      owner: shop
  compute:
    replicas: 2
    resources:
      requests: {cpu: "4", memory: 16Gi}
      limits: {memory: 16Gi} # 60 % of it become shared_buffers
    cache: {size: 10Gi} # with WAL and sorts, each node must have 15Gi free; add a storageClass to use a volume instead
  safekeepers:
    resources:
      requests: {cpu: "1", memory: 1Gi}
      limits: {memory: 1Gi}
    storage: {size: 50Gi} # use your fastest disks: every commit waits for them
  pageServers:
    shards: 4 # can change while clients work; each shard uses one core
    resources:
      requests: {cpu: "1", memory: 2Gi}
      limits: {memory: 2Gi} # a page server sizes its caches by this limit
    cache: {size: 100Gi}
  objectStorage:
    url: s3://shop-lakebase/production
    credentials: {secretName: shop-bucket}
  retention:
    history: 7d # how far back branches, restores and exports reach
    historySize: 20Gi # so much recent WAL is kept in any case
