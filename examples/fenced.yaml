# The lakebase of cluster.yaml with all writes stopped. Applying this file fences `demo`; applying cluster.yaml releases the fence.
# `kubectl lakebase fence demo` sets the same field, and waits until the safekeepers confirm the fence.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: demo
spec:
  fenced: true # no commit is acknowledged; replicas still answer queries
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
