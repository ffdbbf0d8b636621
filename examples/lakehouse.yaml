# The lakebase of cluster.yaml, whose tables are mirrored into Iceberg. Two pods are added; no member restarts.
# `kubectl lakebase lakehouse demo` shows each table, and a query for DuckDB. Details: docs/guides/lakehouse.md.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: demo
spec:
  lakehouse:
    to: # For trying, the server of objectstore.yaml. Whoever can read this place sees all rows.
      url: s3://lakebase/lake
      endpoint: http://objectstore:9000
      credentials: {secretName: objectstore}
    tables: ["public.*"]
    every: 10s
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
