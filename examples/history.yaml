# The lakebase of cluster.yaml with a week of history, which begins to grow when this file is applied.
# What it costs in object storage: kubectl get lakebase demo --output jsonpath='{.status.history}'
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: demo
spec:
  retention:
    history: 7d # how far back branches, restores and exports reach
    undoFor: 2d # how long a restore can be undone; the default is 1d
  # The rest is the same as in cluster.yaml.
  size: small
  postgres:
    majorVersion: 18
    parameters: {max_connections: "200"}
  bootstrap:
    initdb: {database: app, owner: app}
  compute:
    replicas: 2
    cache: {size: 1Gi}
  pageServers:
    shards: 2
  objectStorage:
    url: s3://lakebase/demo
    endpoint: http://objectstore:9000 # the server of objectstore.yaml
    credentials: {secretName: objectstore}
