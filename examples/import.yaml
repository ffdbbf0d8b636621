# A lakebase that starts from an existing PostgreSQL 17 or 18 data directory, with all its databases, users and passwords.
# Shut the old server down cleanly first. Its volume is only read. Details: docs/guides/import.md.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: imported
spec:
  size: medium
  bootstrap:
    import:
      from:
        volumeClaim:
          claimName: old-postgres # in the lakebase's namespace
          path: pgdata # the data directory within the volume
      # Optional, both or neither: one of its databases and the owner, with a login in the Secret imported-app.
      # Without them there is no such Secret, and users connect with their existing passwords.
      database: app
      owner: app
  objectStorage:
    url: s3://lakebase/imported
    endpoint: http://objectstore:9000 # the server of objectstore.yaml
    credentials: {secretName: objectstore}
