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
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: lakebase-operator
      app.kubernetes.io/instance: lakebase-operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: lakebase-operator
        app.kubernetes.io/instance: lakebase-operator
    spec:
      serviceAccountName: lakebase-operator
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
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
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
          value: shop,billing
        - name: LAKEBASE_NETWORK_POLICIES
          value: 'false'
        - name: LAKEBASE_POD_USER
          value: '10001'
        - name: LAKEBASE_CLUSTER_DOMAIN
          value: cluster.local
        - name: LAKEBASE_ROLLOUTS_AT_ONCE
          value: '1'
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
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: lakebase-operator
  namespace: billing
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
kind: Role
metadata:
  name: lakebase-operator
  namespace: shop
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
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: lakebase-operator
  namespace: billing
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: lakebase-operator
subjects:
- kind: ServiceAccount
  name: lakebase-operator
  namespace: lakebase-system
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
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: lakebase-operator
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase-operator
    app.kubernetes.io/instance: lakebase-operator
    app.kubernetes.io/version: dev
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: lakebase-operator-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: lakebase-operator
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
