# Production sizes on Amazon S3: 15.5 CPUs, 59 GiB of memory and 550 GiB of volumes.
# docs/guides/kubernetes.md prepares the buckets and their Secrets.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: shop
  namespace: shop
spec:
  size: large # requests, limits and disks of all members: docs/guides/sizing.md
  mustSurvive: Zone # waits for nodes in three zones; with fewer zones, write Node
  postgres:
    majorVersion: 18
    hba: ["hostnossl all all all reject"] # clients must use TLS
  bootstrap:
    initdb:
      database: shop
      owner: shop
  compute:
    replicas: 2 # one is enough for a failover
  pageServers:
    shards: 4 # leave it out, and their number follows data and load
  objectStorage:
    url: s3://shop-lakebase/production
    credentials: {secretName: shop-bucket}
  backup:
    to: # in another account and region, with keys of its own
      url: s3://shop-backups/production
      credentials: {secretName: shop-backups}
    schedule: "0 */6 * * *" # in UTC
    keep: {last: 8, daily: 7, weekly: 4}
    prove: weekly # a throw-away PostgreSQL is started from the backup, and checked
  retention:
    history: 7d # how far back branches, restores and exports reach
    historySize: 20Gi # so much recent WAL is kept in any case
