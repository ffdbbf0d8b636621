# An application's own database in the lakebase of cluster.yaml. Its login appears in the Secret `orders-database`,
# or on one machine in .lakebase/secrets/databases/orders.json.
apiVersion: lakebase.dev/v1alpha1
kind: Database
metadata:
  name: orders
spec:
  cluster: demo
  # In another namespace than the lakebase's, which must list this one in spec.tenants.namespaces:
  # clusterNamespace: shop
