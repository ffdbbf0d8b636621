kind: Service
name: demo-pooler-0
spec:
  selector:
    lakebase.dev/cluster: demo
    lakebase.dev/member: demo-pooler-0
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
name: demo-pooler-0
spec: null
---
kind: Pod
name: demo-pooler-0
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
  terminationGracePeriodSeconds: 30
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector: &id001
            matchLabels:
              lakebase.dev/cluster: demo
              app.kubernetes.io/component: pooler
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
  - name: pooler
    image: lakebase/operator:dev
    command:
    - lakebase-operator
    - door
    - --config
    - /etc/lakebase/door.toml
    ports:
    - name: postgres
      containerPort: 5432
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
        path: /readyz
        port: metrics
      periodSeconds: 2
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
  volumes:
  - name: data
    emptyDir:
      medium: Memory
      sizeLimit: 64Mi
  - name: configuration
    configMap:
      name: demo-pooler-0
  - name: certificates
    secret:
      secretName: demo-pooler-0-tls
      defaultMode: 288
  - name: tmp
    emptyDir:
      medium: Memory
      sizeLimit: 64Mi
---
kind: ConfigMap
name: demo-door-0
spec: null
---
kind: Pod
name: demo-door-0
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
  terminationGracePeriodSeconds: 30
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector: &id001
            matchLabels:
              lakebase.dev/cluster: demo
              app.kubernetes.io/component: door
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
  - name: door
    image: lakebase/operator:dev
    command:
    - lakebase-operator
    - door
    - --config
    - /etc/lakebase/door.toml
    ports:
    - name: postgres
      containerPort: 5432
    - name: read-only
      containerPort: 5433
    - name: admin
      containerPort: 7004
    - name: metrics
      containerPort: 7005
    resources:
      requests:
        cpu: 50m
        memory: 64Mi
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities:
        drop:
        - ALL
    terminationMessagePolicy: FallbackToLogsOnError
    readinessProbe:
      httpGet:
        path: /readyz
        port: metrics
      periodSeconds: 2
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
  volumes:
  - name: data
    emptyDir:
      medium: Memory
      sizeLimit: 64Mi
  - name: configuration
    configMap:
      name: demo-door-0
  - name: certificates
    secret:
      secretName: demo-door-0-tls
      defaultMode: 288
  - name: tmp
    emptyDir:
      medium: Memory
      sizeLimit: 64Mi
---
kind: Service
name: demo-pooler
spec:
  type: ClusterIP
  ports:
  - name: postgres
    protocol: TCP
    port: 5432
  selector:
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: pooler
---
kind: PodDisruptionBudget
name: demo-pooler
spec:
  minAvailable: 0
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      lakebase.dev/cluster: demo
      app.kubernetes.io/component: pooler
---
kind: NetworkPolicy
name: demo-pooler
spec:
  podSelector:
    matchLabels:
      lakebase.dev/cluster: demo
      app.kubernetes.io/component: pooler
  policyTypes:
  - Ingress
  ingress:
  - ports:
    - protocol: TCP
      port: 5432
---
kind: NetworkPolicy
name: demo-door
spec:
  podSelector:
    matchLabels:
      lakebase.dev/cluster: demo
      app.kubernetes.io/component: door
  policyTypes:
  - Ingress
  ingress:
  - ports:
    - protocol: TCP
      port: 5432
    - protocol: TCP
      port: 5433
  - ports:
    - protocol: TCP
      port: 10000
      endPort: 11999
