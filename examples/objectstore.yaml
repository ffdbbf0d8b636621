# An S3 server for trying Lakebase on Kubernetes: one pod, one volume, the buckets lakebase and backups. The examples name it.
# A lakebase is only as durable as its object storage: use a real store for data that you want to keep.
apiVersion: v1
kind: Secret
metadata:
  name: objectstore
stringData: # Environment variables of the engine, in the format of objectStorage.credentials.
  AWS_ACCESS_KEY_ID: lakebase
  AWS_SECRET_ACCESS_KEY: for-trying-only
  AWS_REGION: us-east-1
---
apiVersion: v1
kind: Service
metadata:
  name: objectstore
spec:
  selector: {app: objectstore}
  ports: [{port: 9000}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: objectstore
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 5Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: objectstore
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: objectstore}}
  template:
    metadata:
      labels: {app: objectstore}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: bucket
          image: &image versity/versitygw:v1.8.0
          command: [mkdir, -p, /data/lakebase, /data/backups]
          securityContext: &unprivileged
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: data, mountPath: /data}]
      containers:
        - name: s3
          image: *image
          args: [--health, /health, --port, ":9000", posix, /data]
          env:
            - {name: ROOT_ACCESS_KEY, valueFrom: {secretKeyRef: {name: objectstore, key: AWS_ACCESS_KEY_ID}}}
            - {name: ROOT_SECRET_KEY, valueFrom: {secretKeyRef: {name: objectstore, key: AWS_SECRET_ACCESS_KEY}}}
          ports: [{containerPort: 9000}]
          readinessProbe: {httpGet: {path: /health, port: 9000}, periodSeconds: 2}
          securityContext: *unprivileged
          volumeMounts: [{name: data, mountPath: /data}]
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: objectstore}
