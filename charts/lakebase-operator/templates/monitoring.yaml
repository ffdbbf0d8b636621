{{- define "lakebase-operator.monitored" -}}
{{ include "lakebase-operator.labels" . }}
{{- with .Values.monitoring.labels }}
{{ toYaml . }}
{{- end }}
{{- end }}
{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: lakebase-operator
  namespace: {{ .Release.Namespace }}
  labels: {{- include "lakebase-operator.monitored" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "lakebase-operator.selector" . | nindent 6 }}
  podMetricsEndpoints:
    # Keep the labels `namespace` and `cluster` that the operator sets for each lakebase.
    - {port: metrics, honorLabels: true}
{{- range $name := list "members" "postgres" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: lakebase-{{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "lakebase-operator.monitored" $ | nindent 4 }}
spec:
  namespaceSelector:
    {{- if $.Values.namespaces }}
    matchNames: {{- toYaml $.Values.namespaces | nindent 6 }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchLabels:
      app.kubernetes.io/name: lakebase
      {{- if eq $name "postgres" }}
      app.kubernetes.io/component: compute
      {{- end }}
  podMetricsEndpoints:
    - port: metrics
      {{- if eq $name "postgres" }}
      path: /metrics/postgres
      {{- end }}
      relabelings:
        # Sets `cluster` to the lakebase's name, as in the operator's metrics. The safekeepers' own label, a UUID, becomes
        # exported_cluster.
        - {sourceLabels: [__meta_kubernetes_pod_label_lakebase_dev_cluster], targetLabel: cluster}
        # For the members of a branch it is LAKEBASE/BRANCH.
        - sourceLabels: [__meta_kubernetes_pod_label_lakebase_dev_branch_of, __meta_kubernetes_pod_label_lakebase_dev_branch]
          separator: /
          regex: (.+/.+)
          targetLabel: cluster
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: lakebase
  namespace: {{ .Release.Namespace }}
  labels: {{- include "lakebase-operator.monitored" . | nindent 4 }}
spec:
  {{- $runbooks := printf "runbook_url: %s" .Values.monitoring.runbooks }}
  {{- .Files.Get "files/alerts.yaml" | replace "runbook_url: docs/" $runbooks | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: lakebase-dashboard
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "lakebase-operator.labels" . | nindent 4 }}
    {{- with .Values.monitoring.dashboard.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
data:
  lakebase.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
