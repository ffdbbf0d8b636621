# A lakebase whose computes run on dedicated nodes. An overlay is merged into the pods of one role: compute, safekeepers or
# pageServers. Changing an overlay restarts that role's pods one at a time. Details: docs/guides/kubernetes.md.
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata:
  name: placed
spec:
  size: small
  postgres:
    majorVersion: 18
  overlay:
    compute:
      metadata:
        labels: {team: shop}
        annotations:
          cluster-autoscaler.kubernetes.io/safe-to-evict: "false" # the autoscaler keeps these nodes
      spec: # any field of a pod's spec
        nodeSelector: {pool: databases} # pods stay Pending until a node has this label
        tolerations:
          - {key: pool, value: databases, effect: NoSchedule}
  objectStorage:
    url: s3://lakebase/placed
    endpoint: http://objectstore:9000 # the server of objectstore.yaml
    credentials: {secretName: objectstore}
