# A first lakebase. Run it on this machine with `lakebase-operator local up -f examples/cluster.yaml`, or with `kubectl apply`.
# Everything but objectStorage.url may be left out. On Kubernetes it requests 15 GiB of volumes.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: demo
spec:
  size: small # or medium, or large; the fields below override it: docs/guides/sizing.md
  postgres:
    majorVersion: 18 # or 17
    parameters:
      max_connections: "200" # values of PostgreSQL's settings are strings
  bootstrap:
    initdb: # or import an existing database: import.yaml
      database: app
      owner: app
  compute:
    replicas: 2 # read replicas beside the primary; with 0 a lost primary is started again from storage
    # spares: 1 # computes that only wait for a failover, and replay nothing
    cache:
      size: 1Gi # a local cache of pages, not the database's size
  safekeepers:
    count: 3 # or 5; commits need a majority of them
  pageServers:
    shards: 2 # can change while clients work
  objectStorage: # `local up` uses a directory instead, unless --object-storage says where
    url: s3://lakebase/demo
    endpoint: http://objectstore:9000 # the server of objectstore.yaml; the default is Amazon S3
    credentials:
      secretName: objectstore
  failover:
    detection: 1500ms # two independent signals must agree for so long
  paused: false # true stops all steps, failover included
