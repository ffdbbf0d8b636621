apiVersion: v1
kind: Service
metadata:
  name: demo-0
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: compute
    lakebase.dev/member: demo-0
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
spec:
  selector:
    lakebase.dev/cluster: demo
    lakebase.dev/member: demo-0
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
apiVersion: lakebase.dev/v1alpha1
kind: Compute
metadata:
  name: demo-0
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: compute
    lakebase.dev/member: demo-0
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
spec:
  cluster: demo
  writer: 33333333-3333-3333-3333-333333333333
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: demo-0
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: compute
    lakebase.dev/member: demo-0
  annotations:
    lakebase.dev/digest: 1a745e7297095a9d
    lakebase.dev/made-for: '{"branch": "22222222-2222-2222-2222-222222222222", "writer": "33333333-3333-3333-3333-333333333333"}'
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
data:
  compute.toml: |
    cluster = "11111111-1111-1111-1111-111111111111"
    branch = "22222222-2222-2222-2222-222222222222"
    writer = "33333333-3333-3333-3333-333333333333"
    standby = true
    data_dir = "/var/lib/lakebase"
    end_with_term = true

    [postgres]
    bin_dir = "/usr/lib/postgresql/17/bin"
    vfs_library = "/usr/lib/lakebase/liblakebase_vfs.so"
    listen_addresses = "0.0.0.0"
    port = 5432
    hba_file = "pg_hba.conf"
    ident_file = "pg_ident.conf"

    [postgres.parameters]
    ssl = "on"
    ssl_ca_file = "/etc/lakebase-tls/ca.crt"
    ssl_cert_file = "/etc/lakebase-tls/tls.crt"
    ssl_key_file = "/etc/lakebase-tls/tls.key"

    [postgres.reloadable]
    shared_buffers = "342MB"

    [listen]
    admin = "0.0.0.0:7004"
    metrics = "0.0.0.0:7005"

    [tls]
    mode = "required"
    ca = "/etc/lakebase-tls/ca.crt"
    certificate = "/etc/lakebase-tls/tls.crt"
    key = "/etc/lakebase-tls/tls.key"

    [[safekeepers]]
    member = 1
    append = "demo-sk-0:7001"
    replication = "demo-sk-0:7002"

    [[safekeepers]]
    member = 2
    append = "demo-sk-1:7001"
    replication = "demo-sk-1:7002"

    [[safekeepers]]
    member = 3
    append = "demo-sk-2:7001"
    replication = "demo-sk-2:7002"

    [page_service]
    version = 3
    stripe_blocks = 2048
    cache_bytes = 10737418240

    [[page_service.shards]]
    shard = 0
    generation = 4
    begin = 0
    end = 4294967296
    pages = "demo-ps-0:7003"
  disk.toml: |
    wal_bytes = 2147483648
    temporary_bytes = 2684354560
    other_bytes = 536870912
    wal_may_grow = true
    temporary_may_grow = true
  pg_hba.conf: |
    local all,replication postgres trust
    hostssl all lakebase_operator 0.0.0.0/0 cert map=lakebase
    hostssl all lakebase_operator ::/0 cert map=lakebase
    host all lakebase_operator 0.0.0.0/0 reject
    host all lakebase_operator ::/0 reject
    local all all scram-sha-256
    host all postgres 0.0.0.0/0 reject
    host all postgres ::/0 reject
    host all all 0.0.0.0/0 scram-sha-256
    host all all ::/0 scram-sha-256
  pg_ident.conf: |
    lakebase operator lakebase_operator
    lakebase_first operator postgres
---
apiVersion: v1
kind: Secret
metadata:
  name: demo-0-tls
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: compute
    lakebase.dev/member: demo-0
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
kind: Pod
metadata:
  name: demo-0
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: compute
    lakebase.dev/member: demo-0
  annotations:
    lakebase.dev/revision: e926042225ee9ea8
    lakebase.dev/template: 5e83c263cd5ae260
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
  restartPolicy: Never
  terminationGracePeriodSeconds: 75
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector: &id001
            matchLabels:
              lakebase.dev/cluster: demo
              app.kubernetes.io/component: compute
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
    image: lakebase/engine:1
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
        cpu: '1'
        memory: 2Gi
        ephemeral-storage: 15Gi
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
    lifecycle:
      preStop:
        exec:
          command:
          - sh
          - -c
          - |2

            [ -e /etc/lakebase/no-hand-over ] && exit 0
            export PGOPTIONS='-c session_preload_libraries= -c local_preload_libraries= -c role=none'
            query='SELECT NOT pg_is_in_recovery()'
            [ -e /etc/lakebase/drain ] && query="$query OR EXISTS (SELECT FROM pg_stat_activity WHERE client_addr IS NOT NULL)"
            end=$(($(date +%s) + 8))
            while [ "$(date +%s)" -lt "$end" ]; do
              is_needed=$(timeout 2 /usr/lib/postgresql/17/bin/psql -h /var/lib/lakebase/run -U postgres -d postgres -Atc "$query" 2>/dev/null)
              [ "$is_needed" = t ] || exit 0
              sleep 0.2
            done
  volumes:
  - name: data
    emptyDir: {}
  - name: configuration
    configMap:
      name: demo-0
  - name: certificates
    secret:
      secretName: demo-0-tls
      defaultMode: 288
  - name: tmp
    emptyDir:
      medium: Memory
      sizeLimit: 64Mi
