# The lakebase of cluster.yaml with backups. The first backup and its verification begin when this file is applied; no member restarts.
# `kubectl lakebase status demo` shows both. Details: docs/guides/backups.md.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: demo
spec:
  backup:
    to: # For trying, the server of objectstore.yaml. Real backups belong in another account and region, with keys of their own.
      url: s3://backups/demo
      endpoint: http://objectstore:9000
      credentials: {secretName: objectstore}
    schedule: "0 */6 * * *" # in UTC; or continuous, for every minute
    keep: {last: 24, daily: 7, weekly: 4, monthly: 12}
    prove: weekly # a throw-away PostgreSQL is started from the backup, and checked
    verify:
      sql: SELECT count(*) > 0 FROM pg_tables # a check of your own: an error or `false` fails the verification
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
