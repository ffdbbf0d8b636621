apiVersion: v1
kind: Service
metadata:
  name: demo-ps-0
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: pageserver
    lakebase.dev/member: demo-ps-0
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
spec:
  selector:
    lakebase.dev/cluster: demo
    lakebase.dev/member: demo-ps-0
  publishNotReadyAddresses: true
  ports:
  - name: pages
    port: 7003
    targetPort: 7003
    protocol: TCP
  - name: admin
    port: 7004
    targetPort: 7004
    protocol: TCP
  - name: metrics
    port: 7005
    targetPort: 7005
    protocol: TCP
---
apiVersion: lakebase.dev/v1alpha1
kind: PageServerShard
metadata:
  name: demo-ps-0
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: pageserver
    lakebase.dev/member: demo-ps-0
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
spec:
  cluster: demo
  shard: 0
  begin: 0
  end: 4294967296
  generation: 4
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: demo-ps-0
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: pageserver
    lakebase.dev/member: demo-ps-0
  annotations:
    lakebase.dev/digest: 1a8d1d99383382f2
    lakebase.dev/made-for: '{"branch": "22222222-2222-2222-2222-222222222222", "generation": "4", "shard": "0", "store-access": "8539f28e3cd13867"}'
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
data:
  pageserver.toml: |
    cluster = "11111111-1111-1111-1111-111111111111"
    branch = "22222222-2222-2222-2222-222222222222"
    shard = 0
    generation = 4
    begin = 0
    end = 4294967296
    data_dir = "/var/lib/lakebase"
    object_storage = "s3://bucket/demo"
    cache_bytes = "51200MiB"

    [[safekeepers]]
    append = "demo-sk-0:7001"

    [[safekeepers]]
    append = "demo-sk-1:7001"

    [[safekeepers]]
    append = "demo-sk-2:7001"

    [listen]
    pages = "0.0.0.0:7003"
    admin = "0.0.0.0:7004"
    metrics = "0.0.0.0:7005"

    [tls]
    mode = "required"
    ca = "/etc/lakebase-tls/ca.crt"
    certificate = "/etc/lakebase-tls/tls.crt"
    key = "/etc/lakebase-tls/tls.key"

    [retention]
    history_bytes = "1024MiB"
---
apiVersion: v1
kind: Secret
metadata:
  name: demo-ps-0-tls
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: pageserver
    lakebase.dev/member: demo-ps-0
  annotations:
    lakebase.dev/renew-after: '1800000000'
    lakebase.dev/issuer: 0123456789abcdef.
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
type: kubernetes.io/tls
stringData:
  tls.crt: (certificate)
  tls.key: (key)
  ca.crt: (authority)
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: demo-ps-0
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: pageserver
    lakebase.dev/member: demo-ps-0
  annotations:
    lakebase.dev/made-for: '{"branch": "22222222-2222-2222-2222-222222222222", "generation": "4", "shard": "0", "store-access": "8539f28e3cd13867"}'
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 50Gi
---
apiVersion: v1
kind: Pod
metadata:
  name: demo-ps-0
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: pageserver
    lakebase.dev/member: demo-ps-0
  annotations:
    lakebase.dev/revision: 1a8d1d99383382f2
    lakebase.dev/template: 7b72c5046d04c25d
    lakebase.dev/quick-ends: '0'
    cluster-autoscaler.kubernetes.io/safe-to-evict: 'true'
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  nodeSelector:
    kubernetes.io/os: linux
    kubernetes.io/arch: amd64
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
  restartPolicy: Always
  terminationGracePeriodSeconds: 20
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector: &id001
            matchLabels:
              lakebase.dev/cluster: demo
              app.kubernetes.io/component: pageserver
      - weight: 50
        podAffinityTerm:
          topologyKey: topology.kubernetes.io/zone
          labelSelector: *id001
  topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    labelSelector: *id001
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
  tolerations: []
  containers:
  - name: pageserver
    image: lakebase/engine:1
    command:
    - lakebase
    - pageserver
    - --config
    - /etc/lakebase/pageserver.toml
    ports:
    - name: pages
      containerPort: 7003
    - name: admin
      containerPort: 7004
    - name: metrics
      containerPort: 7005
    resources: {}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities:
        drop:
        - ALL
    terminationMessagePolicy: FallbackToLogsOnError
    readinessProbe:
      httpGet:
        path: /healthz
        port: metrics
      periodSeconds: 5
      timeoutSeconds: 5
      failureThreshold: 2
    volumeMounts:
    - name: data
      mountPath: /var/lib/lakebase
    - name: configuration
      mountPath: /etc/lakebase
      readOnly: true
    - name: certificates
      mountPath: /etc/lakebase-tls
      readOnly: true
    - name: tmp
      mountPath: /tmp
    livenessProbe:
      httpGet:
        path: /healthz
        port: metrics
      periodSeconds: 10
      timeoutSeconds: 5
      failureThreshold: 6
    lifecycle:
      preStop:
        exec:
          command:
          - sleep
          - '6'
    env:
    - name: AWS_ENDPOINT_URL
      value: http://s3:9000
    - name: AWS_ALLOW_HTTP
      value: 'true'
    envFrom:
    - secretRef:
        name: s3
  volumes:
  - name: data
    persistentVolumeClaim:
      claimName: demo-ps-0
  - name: configuration
    configMap:
      name: demo-ps-0
  - name: certificates
    secret:
      secretName: demo-ps-0-tls
      defaultMode: 288
  - name: tmp
    emptyDir:
      medium: Memory
      sizeLimit: 64Mi
