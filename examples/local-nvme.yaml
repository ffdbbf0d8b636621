# Caches on the nodes' local NVMe, and all durable data elsewhere: WAL on network volumes, pages in the bucket.
# docs/guides/kubernetes.md prepares the nodes and the class local-nvme.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: fast
spec:
  size: large
  postgres:
    majorVersion: 18
  compute:
    cache: {size: 100Gi} # without a storageClass: on the node's ephemeral storage
  pageServers:
    cache: {size: 100Gi, storageClass: local-nvme}
  safekeepers:
    storage: {size: 50Gi} # the default class, which must make network volumes; never local-nvme
  overlay:
    compute:
      spec:
        nodeSelector: {disk: nvme} # pods stay Pending until a node has this label
        tolerations:
          - {key: disk, value: nvme, effect: NoSchedule} # if a taint keeps other pods off these nodes
    pageServers:
      spec:
        nodeSelector: {disk: nvme}
        tolerations:
          - {key: disk, value: nvme, effect: NoSchedule}
  objectStorage:
    url: s3://lakebase/fast
    endpoint: http://objectstore:9000 # the server of objectstore.yaml
    credentials: {secretName: objectstore}
