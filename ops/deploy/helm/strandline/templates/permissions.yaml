{{- $name := include "strandline.name" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  {{- with .Values.serviceAccountAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- $roles := list }}
{{- if include "strandline.looksUpRack" . }}
  {{- $metadata := dict "name" (printf "%s:%s" .Release.Namespace $name) }}
  {{- $roles = append $roles (dict "kind" "ClusterRole" "resource" "nodes" "metadata" $metadata) }}
{{- end }}
{{- if include "strandline.looksUpHost" . }}
  {{- $metadata := dict "name" $name "namespace" .Release.Namespace }}
  {{- $roles = append $roles (dict "kind" "Role" "resource" "services" "metadata" $metadata) }}
{{- end }}
{{- range $roles }}
{{- $metadata := set .metadata "labels" (include "strandline.labels" $ | fromYaml) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ .kind }}
metadata: {{- toYaml $metadata | nindent 2 }}
rules:
  - { apiGroups: [""], resources: [{{ .resource }}], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ .kind }}Binding
metadata: {{- toYaml $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: {{ .kind }}, name: {{ quote $metadata.name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }} }
{{- end }}
