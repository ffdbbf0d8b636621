# A new lakebase from the backups of backup.yaml. It needs nothing else of `demo`, which may be gone or may go on running.
# It serves at once, and copies the backup's layers meanwhile. Details: docs/guides/backups.md.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: restored
spec:
  size: small
  bootstrap:
    restore:
      from: s3://backups/demo
      endpoint: http://objectstore:9000 # the server of objectstore.yaml
      credentials: {secretName: objectstore} # needed until status.borrowing.bytes is 0
      # at: "2026-12-22T08:00:00Z" # the default is the end of the newest backup
      database: app
      owner: app # gets a new password, in the Secret restored-app; other users keep theirs
  postgres: # A backup has no manifest: declare the original's image and parameters again.
    majorVersion: 18
    parameters: {max_connections: "200"}
  compute:
    cache: {size: 1Gi}
  objectStorage:
    url: s3://lakebase/restored
    endpoint: http://objectstore:9000
    credentials: {secretName: objectstore}
