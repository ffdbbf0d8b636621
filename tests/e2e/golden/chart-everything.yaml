apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: lakebase-branch
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
rules:
- apiGroups:
  - lakebase.dev
  resources:
  - lakebaseclusters
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - lakebase.dev
  resources:
  - branches
  verbs:
  - get
  - list
  - watch
  - create
  - update
  - patch
  - delete
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: lakebase-edit
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
    rbac.authorization.k8s.io/aggregate-to-edit: 'true'
    rbac.authorization.k8s.io/aggregate-to-admin: 'true'
rules:
- apiGroups:
  - lakebase.dev
  resources:
  - lakebaseclusters
  - branches
  - databases
  verbs:
  - create
  - update
  - patch
  - delete
  - deletecollection
- apiGroups:
  - lakebase.dev
  resources:
  - lakebaseclusters/scale
  - branches/scale
  verbs:
  - get
  - update
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: lakebase-operator
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
rules:
- apiGroups:
  - lakebase.dev
  resources:
  - lakebaseclusters
  - databases
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - lakebase.dev
  resources:
  - lakebaseclusters
  verbs:
  - patch
- apiGroups:
  - lakebase.dev
  resources:
  - lakebaseclusters/status
  - branches/status
  - databases/status
  verbs:
  - update
- apiGroups:
  - lakebase.dev
  resources:
  - branches
  verbs:
  - get
  - list
  - watch
  - create
- apiGroups:
  - lakebase.dev
  resources:
  - safekeepers
  - pageservershards
  - computes
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - lakebase.dev
  resources:
  - safekeepers/status
  - pageservershards/status
  - computes/status
  verbs:
  - update
- apiGroups:
  - lakebase.dev
  resources:
  - computesets
  verbs:
  - get
  - create
  - patch
  - delete
- apiGroups:
  - ''
  resources:
  - pods
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ''
  resources:
  - pods/resize
  verbs:
  - update
- apiGroups:
  - ''
  resources:
  - persistentvolumeclaims
  - configmaps
  - services
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ''
  resources:
  - secrets
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices/restricted
  verbs:
  - create
- apiGroups:
  - networking.k8s.io
  resources:
  - networkpolicies
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - policy
  resources:
  - poddisruptionbudgets
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - batch
  resources:
  - jobs
  verbs:
  - create
- apiGroups:
  - ''
  resources:
  - events
  verbs:
  - list
  - create
- apiGroups:
  - ''
  resources:
  - nodes
  verbs:
  - list
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: lakebase-view
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
    rbac.authorization.k8s.io/aggregate-to-view: 'true'
    rbac.authorization.k8s.io/aggregate-to-edit: 'true'
    rbac.authorization.k8s.io/aggregate-to-admin: 'true'
rules:
- apiGroups:
  - lakebase.dev
  resources:
  - lakebaseclusters
  - branches
  - databases
  - safekeepers
  - pageservershards
  - computes
  - computesets
  verbs:
  - get
  - list
  - watch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: lakebase-operator
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: lakebase-operator
subjects:
- kind: ServiceAccount
  name: lakebase-operator
  namespace: lakebase-system
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: lakebase-dashboard
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
    grafana_dashboard: '1'
data:
  lakebase.json: (files/dashboard.json)
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: lakebase-seccomp
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
data:
  io-uring.json: (files/io-uring.json)
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: lakebase-seccomp
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: lakebase-seccomp
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 100%
  template:
    metadata:
      labels:
        app.kubernetes.io/name: lakebase-seccomp
      annotations:
        lakebase.dev/profile: 6248371a1ec24a7b
    spec:
      automountServiceAccountToken: false
      imagePullSecrets:
      - name: registry
      nodeSelector:
        kubernetes.io/os: linux
        kubernetes.io/arch: amd64
      tolerations:
      - operator: Exists
      terminationGracePeriodSeconds: 1
      containers:
      - name: profile
        image: lakebase/operator:dev
        imagePullPolicy: IfNotPresent
        command:
        - sh
        - -ec
        args:
        - |
          mkdir -p /nodes-profiles/lakebase
          cp /profile/io-uring.json /nodes-profiles/lakebase/.io-uring.json
          mv /nodes-profiles/lakebase/.io-uring.json /nodes-profiles/lakebase/io-uring.json
          exec sleep infinity
        resources:
          requests:
            cpu: 1m
            memory: 4Mi
          limits:
            memory: 32Mi
        securityContext:
          runAsUser: 0
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: profile
          mountPath: /profile
          readOnly: true
        - name: nodes-profiles
          mountPath: /nodes-profiles
      volumes:
      - name: profile
        configMap:
          name: lakebase-seccomp
      - name: nodes-profiles
        hostPath:
          path: /var/lib/kubelet/seccomp
          type: DirectoryOrCreate
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: lakebase-operator
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: lakebase-operator
      app.kubernetes.io/instance: lakebase-operator
  template:
    metadata:
      labels:
        team: databases
        app.kubernetes.io/name: lakebase-operator
        app.kubernetes.io/instance: lakebase-operator
    spec:
      serviceAccountName: lakebase-operator
      imagePullSecrets:
      - name: registry
      priorityClassName: system-cluster-critical
      nodeSelector:
        kubernetes.io/arch: amd64
        kubernetes.io/os: linux
      tolerations:
      - key: node.kubernetes.io/not-ready
        operator: Exists
        effect: NoExecute
        tolerationSeconds: 10
      - key: node.kubernetes.io/unreachable
        operator: Exists
        effect: NoExecute
        tolerationSeconds: 10
      - operator: Exists
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: lakebase-operator
                  app.kubernetes.io/instance: lakebase-operator
          - weight: 100
            podAffinityTerm:
              topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: lakebase-operator
                  app.kubernetes.io/instance: lakebase-operator
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: operator
        image: lakebase/operator:dev
        imagePullPolicy: IfNotPresent
        env:
        - name: LAKEBASE_ENGINE_IMAGE
          value: lakebase/engine:dev
        - name: LAKEBASE_OPERATOR_IMAGE
          value: lakebase/operator:dev
        - name: LAKEBASE_LAKEHOUSE_IMAGE
          value: lakebase/lakehouse:dev
        - name: LAKEBASE_NAMESPACES
          value: ''
        - name: LAKEBASE_NETWORK_POLICIES
          value: 'true'
        - name: LAKEBASE_POD_USER
          value: ''
        - name: LAKEBASE_CLUSTER_DOMAIN
          value: corp.example
        - name: LAKEBASE_ROLLOUTS_AT_ONCE
          value: '1'
        - name: LAKEBASE_UI
          value: 'true'
        - name: LAKEBASE_SECCOMP_PROFILE
          value: lakebase/io-uring.json
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: POD_IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        ports:
        - name: metrics
          containerPort: 8080
        readinessProbe:
          httpGet:
            path: /metrics?name[]=none
            port: metrics
          periodSeconds: 5
          timeoutSeconds: 5
        livenessProbe:
          httpGet:
            path: /metrics?name[]=none
            port: metrics
          periodSeconds: 20
          timeoutSeconds: 10
        resources:
          limits:
            memory: 512Mi
          requests:
            cpu: 100m
            memory: 192Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        volumeMounts:
        - name: run
          mountPath: /run/lakebase
        - name: tmp
          mountPath: /tmp
      volumes:
      - name: run
        emptyDir:
          medium: Memory
          sizeLimit: 64Mi
      - name: tmp
        emptyDir:
          medium: Memory
          sizeLimit: 64Mi
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: lakebase-operator-lease
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
spec:
  priorityLevelConfiguration:
    name: leader-election
  matchingPrecedence: 200
  rules:
  - subjects:
    - kind: ServiceAccount
      serviceAccount:
        name: lakebase-operator
        namespace: lakebase-system
    resourceRules:
    - apiGroups:
      - coordination.k8s.io
      resources:
      - leases
      namespaces:
      - lakebase-system
      verbs:
      - get
      - create
      - update
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: lakebase-operator
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: lakebase-operator
      app.kubernetes.io/instance: lakebase-operator
  policyTypes:
  - Ingress
  ingress:
  - from:
    - namespaceSelector: {}
    ports:
    - protocol: TCP
      port: 8080
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lakebase-operator
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
spec:
  minAvailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: lakebase-operator
      app.kubernetes.io/instance: lakebase-operator
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: lakebase-members
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
    release: prometheus
spec:
  namespaceSelector:
    any: true
  selector:
    matchLabels:
      app.kubernetes.io/name: lakebase
  podMetricsEndpoints:
  - port: metrics
    relabelings:
    - sourceLabels:
      - __meta_kubernetes_pod_label_lakebase_dev_cluster
      targetLabel: cluster
    - sourceLabels:
      - __meta_kubernetes_pod_label_lakebase_dev_branch_of
      - __meta_kubernetes_pod_label_lakebase_dev_branch
      separator: /
      regex: (.+/.+)
      targetLabel: cluster
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: lakebase-operator
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: lakebase-operator
      app.kubernetes.io/instance: lakebase-operator
  podMetricsEndpoints:
  - port: metrics
    honorLabels: true
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: lakebase-postgres
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
    release: prometheus
spec:
  namespaceSelector:
    any: true
  selector:
    matchLabels:
      app.kubernetes.io/name: lakebase
      app.kubernetes.io/component: compute
  podMetricsEndpoints:
  - port: metrics
    path: /metrics/postgres
    relabelings:
    - sourceLabels:
      - __meta_kubernetes_pod_label_lakebase_dev_cluster
      targetLabel: cluster
    - sourceLabels:
      - __meta_kubernetes_pod_label_lakebase_dev_branch_of
      - __meta_kubernetes_pod_label_lakebase_dev_branch
      separator: /
      regex: (.+/.+)
      targetLabel: cluster
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: lakebase
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
    release: prometheus
spec:
  groups:
  - name: lakebase
    rules:
    - alert: LakebaseUnavailable
      expr: |-
        max by (namespace, cluster) (lakebase_operator_condition{type="Available"}) == 0
        and max by (namespace, cluster) (lakebase_operator_term) > 0
        unless max by (namespace, cluster) (lakebase_operator_condition{type="Fenced"}) == 1
      for: 1m
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }} takes no writes'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaseunavailable
    - alert: LakebaseWithoutQuorum
      expr: |-
        max by (namespace, cluster) (lakebase_operator_condition{type="WriteQuorum"}) == 0
        and max by (namespace, cluster) (lakebase_operator_term) > 0
      for: 1m
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: fewer than a majority of the safekeepers answer, commits wait'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasewithoutquorum
    - alert: LakebasePageServersAway
      expr: |-
        max by (namespace, cluster) (lakebase_operator_condition{type="PageService"}) == 0
        and max by (namespace, cluster) (lakebase_operator_term) > 0
      for: 2m
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: pages that computes do not have cannot be read'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasepageserversaway
    - alert: LakebaseObjectStorageFails
      expr: max by (namespace, cluster) (lakebase_operator_condition{type="ObjectStorage"}) == 0
      for: 5m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: object storage takes nothing, disks fill up'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaseobjectstoragefails
    - alert: LakebaseMigrationHoldsWal
      expr: max by (namespace, cluster) (lakebase_operator_migration_stalled_seconds) > 10 * 60
      for: 5m
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: a migration has stalled, and the source''s disk fills with WAL'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasemigrationholdswal
    - alert: LakebaseMigrationOld
      expr: max by (namespace, cluster) (lakebase_operator_migration_age_seconds) > 7 * 86400
      for: 1h
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: a migration began more than a week ago, and its slot keeps WAL'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasemigrationold
    - alert: LakebaseCertificatesEnd
      expr: max by (namespace, cluster) (lakebase_operator_condition{type="Certificates"}) == 0
      for: 1h
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }} has certificates that nobody renews'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasecertificatesend
    - alert: LakebaseDegraded
      expr: max by (namespace, cluster) (lakebase_operator_condition{type="Degraded"}) == 1
      for: 10m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }} works, and something needs a person: its status says what'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasedegraded
    - alert: LakebaseShardTooLarge
      expr: max by (namespace, cluster) (lakebase_operator_condition{type="ShardsFit"}) == 0
      for: 1h
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: a shard outgrows the memory of its page server'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaseshardtoolarge
    - alert: LakebaseNotFaultTolerant
      expr: max by (namespace, cluster) (lakebase_operator_condition{type="FaultTolerant"}) == 0
      for: 30m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }} would not survive the loss of one node or zone'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasenotfaulttolerant
    - alert: LakebaseUnattended
      expr: |-
        count by (namespace, cluster) (lakebase_safekeeper_logs)
        unless max by (namespace, cluster) (lakebase_operator_term)
      for: 5m
      labels:
        severity: warning
      annotations:
        summary: 'No operator looks after {{ $labels.namespace }}/{{ $labels.cluster }}: a lost primary would not be replaced'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaseunattended
    - alert: LakebaseSafekeeperDiskFull
      expr: lakebase_safekeeper_disk_full > 0
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.pod }} has no room for WAL'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasesafekeeperdiskfull
    - alert: LakebaseSegmentsDamaged
      expr: increase(lakebase_safekeeper_damaged_segments_total[1h]) > 0
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.pod }} has read WAL that its disk had changed'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasesegmentsdamaged
    - alert: LakebaseLayersLost
      expr: lakebase_pageserver_lost_layers > 0
      labels:
        severity: critical
      annotations:
        summary: Objects that {{ $labels.namespace }}/{{ $labels.pod }} needs are gone from the bucket
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaselayerslost
    - alert: LakebasePagesPoisoned
      expr: increase(lakebase_pageserver_poisoned_total[1h]) > 0
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.pod }} has pages that cannot be read: a record did not go into them'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasepagespoisoned
    - alert: LakebaseReadsFail
      expr: sum by (namespace, cluster) (rate(lakebase_compute_block_failures_total[5m])) > 0
      for: 2m
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: queries end with errors, since page servers do not give pages'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasereadsfail
    - alert: LakebaseWritersSlowed
      expr: max by (namespace, cluster) (lakebase_compute_flush_delay_microseconds) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: writers are slowed, since page servers or object storage cannot follow'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasewritersslowed
    - alert: LakebaseBackupOld
      expr: |-
        max by (namespace, cluster) (lakebase_operator_backup_overdue{kind="backup"}) == 1
        or max by (namespace, cluster) (lakebase_operator_backup_failures{kind="backup"}) >= 3
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: backups fail or are overdue'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasebackupold
    - alert: LakebaseBackupUnproven
      expr: |-
        max by (namespace, cluster) (lakebase_operator_backup_overdue{kind="proof"}) == 1
        or max by (namespace, cluster) (lakebase_operator_backup_failures{kind="proof"}) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: the verification of its backup has failed or is overdue'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasebackupunproven
    - alert: LakebaseBackupsVanished
      expr: time() - max by (namespace, cluster) (lakebase_operator_backup_vanished_timestamp_seconds) < 86400
      for: 1m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: backups have vanished from their store'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasebackupsvanished
    - alert: LakebaseStreamBehind
      expr: |-
        max by (namespace, cluster) (lakebase_operator_condition{type="Streaming"}) == 0
        or max by (namespace, cluster) (lakebase_shipper_gap) == 1
      for: 5m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: the stream of its WAL lags, has a gap, or is sealed'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasestreambehind
    - alert: LakebaseSealedButWritable
      expr: |-
        max by (namespace, cluster) (lakebase_shipper_sealed) == 1
        and max by (namespace, cluster) (lakebase_operator_condition{type="Fenced"}) == 0
      for: 1m
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: a standby has taken over, and this lakebase is not fenced'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasesealedbutwritable
    - alert: LakebaseStandbyLoginsDiffer
      expr: max by (namespace, cluster) (lakebase_operator_condition{type="LoginsMatch"}) == 0
      for: 1h
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: the standby lacks passwords or the authority of its source'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasestandbyloginsdiffer
    - alert: LakebasePromotedWithoutBackup
      expr: max by (namespace, cluster) (lakebase_operator_standby_unprotected_seconds) > 0
      for: 1h
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: it has had no backup since its promotion'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasepromotedwithoutbackup
    - alert: LakebaseCommitsHeld
      expr: max by (namespace, cluster) (lakebase_compute_commits_held) == 1
      for: 1m
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: commits wait, since its stream is more than maxLoss behind'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasecommitsheld
    - alert: LakebasePoolersAway
      expr: |-
        max by (namespace, cluster) (lakebase_operator_condition{type="Pooler"}) == 0
        and max by (namespace, cluster) (lakebase_operator_condition{type="Available"}) == 1
      for: 2m
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: no pooler takes clients'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasepoolersaway
    - alert: LakebaseLakehouseBehind
      expr: max by (namespace, cluster) (lakebase_operator_condition{type="Lakehouse"}) == 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: tables of its lakehouse lag or have stopped'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaselakehousebehind
    - alert: LakebaseConnectionsNearLimit
      expr: |-
        sum by (namespace, cluster, pod) (pg_stat_activity_count)
        > 0.8 * max by (namespace, cluster, pod) (pg_settings_max_connections)
        and on (namespace, pod) lakebase_compute_term
      for: 5m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.pod }} uses more than 80% of max_connections'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaseconnectionsnearlimit
    - alert: LakebaseLockWaits
      expr: pg_lock_waits_longest_seconds > 1 * 60 and on (namespace, pod) lakebase_compute_term
      for: 2m
      labels:
        severity: warning
      annotations:
        summary: A session of {{ $labels.namespace }}/{{ $labels.pod }} has waited minutes for a lock
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaselockwaits
    - alert: LakebaseTransactionOld
      expr: |-
        pg_long_running_transactions_oldest_timestamp_seconds > 60 * 60
        and on (namespace, pod) lakebase_compute_term
      for: 1m
      labels:
        severity: warning
      annotations:
        summary: A transaction of {{ $labels.namespace }}/{{ $labels.pod }} has been open for an hour
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasetransactionold
    - alert: LakebaseTransactionIdsOld
      expr: |-
        max by (namespace, cluster, pod) (pg_database_wraparound_age_datfrozenxid_seconds)
        > clamp_max(2 * max by (namespace, cluster, pod) (pg_settings_autovacuum_freeze_max_age), 1.5e9)
        and on (namespace, pod) lakebase_compute_term
      for: 15m
      labels:
        severity: critical
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: vacuum does not freeze old transaction ids, writes will stop'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasetransactionidsold
    - alert: LakebaseDeadRows
      expr: |-
        pg_stat_user_tables_n_dead_tup > 100000 + pg_stat_user_tables_n_live_tup
        and on (namespace, pod) lakebase_compute_term
      for: 30m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.relname }} in {{ $labels.datname }} has more dead rows than
          live ones'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasedeadrows
    - alert: LakebaseSlotInactive
      expr: pg_replication_slots_active == 0 and on (namespace, pod) lakebase_compute_term
      for: 30m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: nobody reads the replication slot {{ $labels.slot_name }}'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaseslotinactive
    - alert: LakebaseSlotNearLimit
      expr: |-
        pg_replication_slots_safe_wal_size_bytes < pg_replication_slots_pg_wal_lsn_diff
        and on (namespace, pod) lakebase_compute_term
      for: 1m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: the replication slot {{ $labels.slot_name }} keeps more than half of
          the WAL that it may'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaseslotnearlimit
    - alert: LakebaseSlotInvalid
      expr: pg_replication_slots_is_invalid == 1 and on (namespace, pod) lakebase_compute_term
      for: 1m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.cluster }}: the replication slot {{ $labels.slot_name }} cannot be read any more'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebaseslotinvalid
    - alert: LakebaseMetricsQueryFails
      expr: pg_exporter_query_failed == 1 and on (namespace, pod) lakebase_compute_term
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: '{{ $labels.namespace }}/{{ $labels.pod }} lacks the metrics of the query {{ $labels.query }}'
        runbook_url: https://git.example.org/lakebase/docs/operations/monitoring.md#lakebasemetricsqueryfails
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: lakebase-operator-lease
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
rules:
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  resourceNames:
  - lakebase-operator
  verbs:
  - get
  - update
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - create
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: lakebase-operator-lease
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: lakebase-operator-lease
subjects:
- kind: ServiceAccount
  name: lakebase-operator
  namespace: lakebase-system
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lakebase-operator
  namespace: lakebase-system
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::1:role/lakebase
