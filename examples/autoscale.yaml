# A lakebase whose number of page servers follows its load. It needs the object store of objectstore.yaml.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: elastic
spec:
  size: medium
  postgres:
    majorVersion: 18
  pageServers:
    autoscale: {min: 2, max: 8} # during a change, old and new page servers run side by side
    resources: {requests: {cpu: "1"}} # a page server counts as busy from 70 % of a core on
  objectStorage:
    url: s3://lakebase/elastic
    endpoint: http://objectstore:9000
    credentials: {secretName: objectstore}
