# Number of operator pods. One pod leads, and a standby takes over within 15 s.
replicas: 2

images:
  # Image of the operator, and of the poolers and proxies that it starts.
  operator: lakebase/operator:dev
  # Image of the members of every lakebase, unless its manifest names another image.
  engine: lakebase/engine:dev
  # Image of the mirror of each lakebase that has `spec.lakehouse`.
  lakehouse: lakebase/lakehouse:dev
  # Registry of the images of declared extensions, such as registry.example.org/lakebase. Empty: that of `engine`, provided that
  # this image is called `engine`. Write `none` if your engine image has the extensions that manifests declare.
  extensions: ""
  pullPolicy: IfNotPresent
  # Image pull Secrets for the operator's pods: [{name: registry}]. Members run in other namespaces: name their Secrets in the
  # manifest (overlay.*.spec.imagePullSecrets), or in that namespace's service account `default`.
  pullSecrets: []

imageVolumes:
  # Whether computes mount the images of extensions where the API server and all nodes can. Otherwise init containers copy them.
  enabled: true

rollouts:
  # How many lakebases may restart for a new `images.engine` at a time. A failed rollout then stops the others. 0: all at once.
  atOnce: 1

# Namespaces whose lakebases the operator manages; empty: all. With a list, the operator has rights only in those namespaces, and
# both the namespaces and the CRDs must exist beforehand. A lakebase must not have two operators, so with an empty list, install
# the chart only once.
namespaces: []
# With `namespaces`: also lets the operator list nodes, by a ClusterRole. Without that it cannot see zones or cordoned nodes,
# so it does not spread safekeepers over nodes or zones.
readNodes: false

crds:
  # Whether the chart installs the CRDs (otherwise: kubectl apply -f crds/). Uninstalling the chart deletes neither the CRDs
  # nor any lakebase. Existing CRDs that this Helm release did not install are left unchanged.
  enabled: true

# The user ID and group ID of all pods, of the operator and of lakebases. A change restarts members one at a time. Empty: the
# platform chooses the IDs, as OpenShift does. A manifest can override the IDs (overlay.*.spec.securityContext).
user: 10001

# The DNS suffix of Services. Certificates contain the fully qualified Service names.
clusterDomain: cluster.local

serviceAccount:
  # Annotations of the operator's service account, such as eks.amazonaws.com/role-arn. The role must be allowed to read the
  # buckets of lakebases that have no `objectStorage.credentials`.
  annotations: {}

# Labels of the operator's pods, such as azure.workload.identity/use: "true".
podLabels: {}

networkPolicies:
  # Whether each lakebase gets network policies: PostgreSQL and metrics stay open, and only members and the operator can reach
  # the internal ports.
  # Not every network plugin enforces policies. Switching this off keeps existing policies; to remove them:
  # kubectl delete networkpolicy --all-namespaces --selector app.kubernetes.io/managed-by=lakebase-operator
  enabled: false

ioUring:
  # Container runtimes forbid io_uring, so the engine falls back to ordinary I/O, which costs more CPU per commit. With true, a
  # DaemonSet installs a seccomp profile that permits io_uring on every node, and members restart one at a time to use the
  # profile. The DaemonSet writes to a host directory, so the chart's namespace must permit privileged pods.
  enabled: false
  # The directory in which the kubelet looks for seccomp profiles.
  directory: /var/lib/kubelet/seccomp

monitoring:
  # Whether to create PodMonitors and a PrometheusRule. Requires the Prometheus Operator.
  enabled: false
  # Labels by which Prometheus selects the PodMonitors and the PrometheusRule.
  labels: {}
  # Base URL of docs/ for the runbook links of alerts, such as https://git.example.org/lakebase/docs/
  runbooks: docs/
  dashboard:
    # Whether to create a Grafana dashboard, in a ConfigMap with the labels that Grafana's sidecar selects. The dashboard needs
    # the PodMonitors.
    enabled: false
    labels: {grafana_dashboard: "1"}

ui:
  # Whether to serve a read-only web page with every lakebase's members, positions, lags, conditions and events. The page
  # listens on the operator pod's loopback only, and needs the token in that pod's file /run/lakebase/page-token.
  enabled: false

resources:
  requests: {cpu: 100m, memory: 192Mi}
  limits: {memory: 512Mi}

# The images are for x86-64.
nodeSelector: {kubernetes.io/os: linux, kubernetes.io/arch: amd64}
tolerations: []
priorityClassName: ""
