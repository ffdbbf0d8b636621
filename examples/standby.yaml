# A standby for backup.yaml with `backup.stream: true`. It runs no server until `kubectl lakebase promote standby`.
# Details: docs/guides/standby.md.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: standby
spec:
  size: small
  standby:
    from: s3://backups/demo
    endpoint: http://objectstore:9000 # the server of objectstore.yaml
    credentials: {secretName: objectstore}
  postgres: # as in the source's manifest
    majorVersion: 18
    parameters: {max_connections: "200"}
  compute:
    cache: {size: 1Gi}
  objectStorage:
    url: s3://lakebase/standby
    endpoint: http://objectstore:9000
    credentials: {secretName: objectstore}
