# A lakebase that has no compute while nobody uses it. The next connection starts one, and waits for it.
# It needs the object store of objectstore.yaml.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: sleepy
spec:
  size: small
  postgres:
    majorVersion: 18
  compute:
    replicas: 0
    sleepAfter: 10m
    storageSleepAfter: 1h # then page servers and safekeepers stop, too
    monitoringRoles: [exporter] # its sessions do not keep the lakebase awake
  objectStorage:
    url: s3://lakebase/sleepy
    endpoint: http://objectstore:9000
    credentials: {secretName: objectstore}
