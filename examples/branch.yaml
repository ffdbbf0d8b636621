# A database of its own for a pull request, which begins as `demo` (cluster.yaml) is now. No data is copied.
# Clients connect to the Service pr-1234-rw, with the login in the Secret pr-1234-app.
apiVersion: lakebase.dev/v1alpha1
kind: Branch
metadata:
  name: pr-1234
spec:
  cluster: demo
  # at: "2026-12-22T08:00:00+01:00" # an earlier moment, with its time zone
  # parent: staging # another Branch of `demo` to begin with
  expiresAfter: 7d # without it, the branch stays until it is deleted
