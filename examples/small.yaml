# The smallest lakebase that survives the loss of a node: six pods, and 15 GiB of volumes. Details: docs/guides/sizing.md.
# It needs the object store of objectstore.yaml.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: small
spec:
  size: small
  postgres:
    majorVersion: 18
  objectStorage:
    url: s3://lakebase/small
    endpoint: http://objectstore:9000
    credentials: {secretName: objectstore}
