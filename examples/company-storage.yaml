# A lakebase in a company's own object storage, which has a private certificate authority and grants access to a role, not to keys.
# The service account and the Secret are in the lakebase's namespace. Details: docs/operations/object-storage.md.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: inhouse
spec:
  size: medium
  postgres:
    majorVersion: 18
  objectStorage:
    url: s3://shop-lakebase/production
    endpoint: https://s3.corp.example
    serviceAccountName: shop-bucket # has the role; for keys, write credentials: {secretName: NAME} instead
    certificateAuthority:
      secretName: company # has `ca.crt`; the system's authorities are trusted too
