apiVersion: v1
kind: Service
metadata:
  name: demo-rw
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
spec:
  type: ClusterIP
  ports:
  - name: postgres
    protocol: TCP
    port: 5432
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: demo-rw
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    kubernetes.io/service-name: demo-rw
    endpointslice.kubernetes.io/managed-by: lakebase-operator
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
addressType: IPv4
ports:
- name: postgres
  protocol: TCP
  port: 5432
endpoints:
- addresses:
  - 10.0.0.7
  conditions:
    ready: true
  nodeName: worker-2
  targetRef:
    kind: Pod
    name: demo-0
    namespace: shop
    uid: 55555555-5555-5555-5555-555555555555
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: demo-sk
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: safekeeper
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
spec:
  minAvailable: 2
  selector:
    matchLabels:
      lakebase.dev/cluster: demo
      app.kubernetes.io/component: safekeeper
---
apiVersion: v1
kind: Pod
metadata:
  name: demo-import
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: import
  annotations:
    lakebase.dev/revision: first
    karpenter.sh/do-not-disrupt: 'true'
    cluster-autoscaler.kubernetes.io/safe-to-evict: 'false'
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
  containers:
  - name: import
    image: lakebase/engine:1
    command:
    - sh
    - -ceu
    - |2

      bin=$1
      shift
      if ! getent passwd "$(id -u)" >/dev/null; then
        echo "lakebase:x:$(id -u):$(id -g)::/nonexistent:/usr/sbin/nologin" >/tmp/passwd
        export LD_PRELOAD=libnss_wrapper.so NSS_WRAPPER_PASSWD=/tmp/passwd NSS_WRAPPER_GROUP=/etc/group
      fi
      "$bin/initdb" --pgdata=/scratch/pgdata --data-checksums --encoding=UTF8 --locale=C.UTF-8 --wal-segsize=64 --no-sync --username=postgres --auth-local=peer --auth-host=scram-sha-256
      echo 'CREATE ROLE lakebase_operator SUPERUSER LOGIN' | "$bin/postgres" --single -D /scratch/pgdata postgres
      unset LD_PRELOAD
      exec lakebase import --from-pgdata /scratch/pgdata --scratch /scratch "$@"
    - import
    args:
    - /usr/lib/postgresql/17/bin
    - --object-storage
    - s3://bucket/demo
    - --shards
    - '1'
    - --cluster
    - 11111111-1111-1111-1111-111111111111
    - --branch
    - 22222222-2222-2222-2222-222222222222
    volumeMounts:
    - name: scratch
      mountPath: /scratch
    - name: tmp
      mountPath: /tmp
    resources: {}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities:
        drop:
        - ALL
    terminationMessagePolicy: FallbackToLogsOnError
    env:
    - name: AWS_ENDPOINT_URL
      value: http://s3:9000
    - name: AWS_ALLOW_HTTP
      value: 'true'
    envFrom:
    - secretRef:
        name: s3
  volumes:
  - name: scratch
    emptyDir: {}
  - name: tmp
    emptyDir:
      medium: Memory
      sizeLimit: 64Mi
---
apiVersion: v1
kind: Pod
metadata:
  name: demo-import
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
    app.kubernetes.io/component: import
  annotations:
    lakebase.dev/revision: first
    karpenter.sh/do-not-disrupt: 'true'
    cluster-autoscaler.kubernetes.io/safe-to-evict: 'false'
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
    runAsUser: 999
    runAsGroup: 999
    seccompProfile:
      type: RuntimeDefault
  restartPolicy: Never
  containers:
  - name: import
    image: lakebase/engine:1
    command:
    - sh
    - -ceu
    - |2

      pgdata=$1
      shift
      place=$pgdata/PG_VERSION
      until user=$(stat -c %u "$place" 2>/dev/null); do place=$(dirname "$place"); done
      if [ ! -r "$place" ] || { [ -d "$place" ] && [ ! -x "$place" ]; }; then
        echo "$place belongs to user $user, and nobody else may read it" >&2
        exit 1
      fi
      set -- import --from-pgdata "$pgdata" "$@"
      [ -w /dev/stdout ] && set -- "$@" --progress-to /dev/stdout
      mkfifo /tmp/messages
      tee /dev/termination-log </tmp/messages >&2 &
      trap 'kill $!' TERM
      lakebase "$@" --scratch /scratch 2>/tmp/messages &
      wait $! && status=0 || status=$?
      wait
      exit $status
    - import
    args:
    - /source/pgdata
    - --object-storage
    - s3://bucket/demo
    - --shards
    - '1'
    - --cluster
    - 11111111-1111-1111-1111-111111111111
    - --branch
    - 22222222-2222-2222-2222-222222222222
    volumeMounts:
    - name: scratch
      mountPath: /scratch
    - name: tmp
      mountPath: /tmp
    - name: source
      mountPath: /source
      readOnly: true
    resources: {}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities:
        drop:
        - ALL
    terminationMessagePolicy: FallbackToLogsOnError
    env: []
  volumes:
  - name: scratch
    emptyDir: {}
  - name: tmp
    emptyDir:
      medium: Memory
      sizeLimit: 64Mi
  - name: source
    persistentVolumeClaim:
      claimName: old
      readOnly: true
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: demo-members
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
spec:
  podSelector:
    matchLabels: &id001
      lakebase.dev/cluster: demo
  policyTypes:
  - Ingress
  ingress:
  - from:
    - podSelector:
        matchLabels: *id001
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: lakebase-system
      podSelector:
        matchLabels:
          app.kubernetes.io/name: lakebase-operator
  - from:
    - namespaceSelector: {}
    ports:
    - protocol: TCP
      port: 7005
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: demo-clients
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
spec:
  podSelector:
    matchLabels:
      lakebase.dev/cluster: demo
      app.kubernetes.io/component: compute
  policyTypes:
  - Ingress
  ingress:
  - ports:
    - protocol: TCP
      port: 5432
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: demo-branches
  namespace: shop
  labels:
    app.kubernetes.io/name: lakebase
    app.kubernetes.io/managed-by: lakebase-operator
    lakebase.dev/cluster: demo
  ownerReferences:
  - apiVersion: lakebase.dev/v1alpha1
    kind: LakebaseCluster
    name: demo
    uid: 44444444-4444-4444-4444-444444444444
    controller: true
spec:
  podSelector:
    matchLabels:
      lakebase.dev/cluster: demo
      app.kubernetes.io/component: safekeeper
  policyTypes:
  - Ingress
  ingress:
  - from:
    - podSelector:
        matchLabels:
          lakebase.dev/branch-of: demo
    ports:
    - protocol: TCP
      port: 7001
    - protocol: TCP
      port: 7002
