# The lakebase of cluster.yaml with further roles and a second database. On Kubernetes, first create the password:
#   kubectl create secret generic shop-password --from-file=password=FILE
#   kubectl label secret shop-password lakebase.dev/password-for=demo
# On one machine, a random password is written to .lakebase/secrets/roles/shop-password.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: demo
spec:
  roles:
    - name: shop
      login: true
      connectionLimit: 50
      inRoles: [observers]
      passwordSecret: {name: shop-password}
    - name: observers
      comment: May read statistics
      inRoles: [pg_read_all_stats]
    - name: intern
      ensure: absent # drops the role; deleting its entry would leave it as it is
  databases:
    - name: shop
      owner: shop
      schemas: [{name: orders}]
      extensions: [{name: pg_trgm}]
  # The rest is the same as in cluster.yaml.
  size: small
  postgres:
    majorVersion: 18
    parameters: {max_connections: "200"}
  bootstrap:
    initdb: {database: app, owner: app}
  compute:
    replicas: 2
    cache: {size: 1Gi}
  pageServers:
    shards: 2
  objectStorage:
    url: s3://lakebase/demo
    endpoint: http://objectstore:9000 # the server of objectstore.yaml
    credentials: {secretName: objectstore}
