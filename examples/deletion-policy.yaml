# A disposable lakebase, for a test environment: `kubectl delete` also destroys its volumes and its objects in the bucket, for good.
# Details: docs/operations/copies-and-deletion.md.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: disposable
spec:
  size: small
  postgres:
    majorVersion: 18
  deletionPolicy: Delete # the default, Retain, keeps the data
  objectStorage:
    url: s3://lakebase/disposable
    endpoint: http://objectstore:9000 # the server of objectstore.yaml
    credentials: {secretName: objectstore}
