# A branch of `demo` (cluster.yaml) without personal data. Nobody can connect until the statements have succeeded.
# The old rows stay in the branch's pages, where a superuser can read them: leave `postgres.superuserAccess` off.
apiVersion: lakebase.dev/v1alpha1
kind: Branch
metadata:
  name: staging
spec:
  cluster: demo
  expiresAfter: 30d
  onCreateSQL:
    - UPDATE customers SET name = 'Customer ' || id, email = id || '@example.org'
    - TRUNCATE payments
