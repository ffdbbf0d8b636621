kind: Service
name: demo-lake
spec:
  selector:
    lakebase.dev/cluster: demo
    lakebase.dev/member: demo-lake
  publishNotReadyAddresses: true
  ports:
  - name: postgres
    port: 5432
    targetPort: 5432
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
kind: ConfigMap
name: demo-lake
spec: null
---
kind: Pod
name: demo-lake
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
              app.kubernetes.io/component: lake-replica
      - weight: 50
        podAffinityTerm:
          topologyKey: topology.kubernetes.io/zone
          labelSelector: *id001
  topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    labelSelector: *id001
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
  tolerations:
  - key: node.kubernetes.io/not-ready
    operator: Exists
    effect: NoExecute
    tolerationSeconds: 1
  - key: node.kubernetes.io/unreachable
    operator: Exists
    effect: NoExecute
    tolerationSeconds: 1
  containers:
  - name: compute
    image: engine
    command:
    - lakebase
    - compute
    - --config
    - /etc/lakebase/compute.toml
    ports:
    - name: postgres
      containerPort: 5432
    - name: admin
      containerPort: 7004
    - name: metrics
      containerPort: 7005
    resources:
      requests:
        cpu: 100m
        memory: 256Mi
        ephemeral-storage: 2304Mi
      limits:
        memory: 1Gi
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
    env:
    - name: LAKEBASE_POSTGRES_LOG
      value: json
    - name: LAKEBASE_DISK_SHARE_BYTES
      valueFrom:
        resourceFieldRef:
          resource: limits.ephemeral-storage
    livenessProbe:
      httpGet:
        path: /healthz
        port: metrics
      periodSeconds: 10
      timeoutSeconds: 5
      failureThreshold: 6
  volumes:
  - name: data
    emptyDir: {}
  - name: configuration
    configMap:
      name: demo-lake
  - name: certificates
    secret:
      secretName: demo-lake-tls
      defaultMode: 288
  - name: tmp
    emptyDir:
      medium: Memory
      sizeLimit: 64Mi
---
kind: ConfigMap
name: demo-lakehouse
spec: null
---
kind: Pod
name: demo-lakehouse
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
  terminationGracePeriodSeconds: 5
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector: &id001
            matchLabels:
              lakebase.dev/cluster: demo
              app.kubernetes.io/component: lakehouse
      - weight: 50
        podAffinityTerm:
          topologyKey: topology.kubernetes.io/zone
          labelSelector: *id001
  topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    labelSelector: *id001
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
  tolerations:
  - key: node.kubernetes.io/not-ready
    operator: Exists
    effect: NoExecute
    tolerationSeconds: 1
  - key: node.kubernetes.io/unreachable
    operator: Exists
    effect: NoExecute
    tolerationSeconds: 1
  containers:
  - name: lakehouse
    image: lakebase/lakehouse:dev
    command:
    - python3
    - -m
    - lakebase_lakehouse
    - --config
    - /etc/lakebase/lakehouse.json
    ports:
    - name: admin
      containerPort: 7004
    - name: metrics
      containerPort: 7005
    resources:
      requests:
        ephemeral-storage: 4Gi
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
    env: []
    envFrom:
    - secretRef:
        name: lake
    - prefix: LAKEHOUSE_CATALOG_
      secretRef:
        name: catalog
  volumes:
  - name: data
    emptyDir: {}
  - name: configuration
    configMap:
      name: demo-lakehouse
  - name: certificates
    secret:
      secretName: demo-lakehouse-tls
      defaultMode: 288
  - name: tmp
    emptyDir:
      medium: Memory
      sizeLimit: 64Mi
