# A lakebase whose certificates chain up to your own authority, so that clients need no extra ca.crt for `sslmode=verify-full`.
# docs/operations/security.md shows how cert-manager creates the Secret.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: signed
spec:
  size: small
  postgres:
    majorVersion: 18
  certificateAuthority:
    secretName: company # `tls.crt` and `tls.key` of a CA certificate, in the lakebase's namespace
  objectStorage:
    url: s3://lakebase/signed
    endpoint: http://objectstore:9000 # the server of objectstore.yaml
    credentials: {secretName: objectstore}
