# A lakebase with PgBouncer: clients of the Service pooled-pooler wait through planned changes of the primary.
# It needs the object store of objectstore.yaml.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: pooled
spec:
  size: small
  postgres:
    majorVersion: 18
  pooler:
    instances: 2
    mode: transaction
    parameters:
      default_pool_size: "20" # connections to PostgreSQL for each instance, user and database
    resources: {requests: {cpu: 100m, memory: 96Mi}}
  compute:
    replicas: 1 # without a replica, clients wait for the primary's restart
  objectStorage:
    url: s3://lakebase/pooled
    endpoint: http://objectstore:9000
    credentials: {secretName: objectstore}
