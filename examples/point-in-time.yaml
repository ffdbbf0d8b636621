# A second lakebase with the data of `demo` (cluster.yaml) as of an earlier moment. First export that moment to a volume:
#   kubectl lakebase export demo --to before --size 5Gi --at 2026-12-21T18:30:00Z
# Details: docs/guides/export.md.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: before
spec:
  size: small
  postgres: # as in the original
    majorVersion: 18
    parameters:
      max_connections: "200"
  bootstrap:
    import:
      from:
        volumeClaim: {claimName: before, path: pgdata} # what the export wrote
      database: app
      owner: app
  compute:
    replicas: 0 # a primary is enough to copy lost rows back
    cache: {size: 1Gi}
  pageServers:
    shards: 2
  objectStorage:
    url: s3://lakebase/before # a prefix of its own
    endpoint: http://objectstore:9000 # the server of objectstore.yaml
    credentials: {secretName: objectstore}
