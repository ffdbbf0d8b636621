# Kubernetes sets the number of demo's read replicas by their use of CPU. It needs metrics-server.
# Give demo `pooler: {readOnly: true}`, so that connected clients use a new replica, and leave compute.replicas out of its manifest.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: demo
spec:
  scaleTargetRef: {apiVersion: lakebase.dev/v1alpha1, kind: LakebaseCluster, name: demo}
  minReplicas: 1
  maxReplicas: 8 # at most 16
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: AverageValue, averageValue: 700m} # for each replica that serves
