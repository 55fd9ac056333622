{{/* The length leaves room for the suffixes of services, and for the revision that Kubernetes adds in a label. */}}
{{- define "strandline.name" -}}
{{- $default := ternary .Release.Name (printf "%s-strandline" .Release.Name) (contains "strandline" .Release.Name) -}}
{{- .Values.fullnameOverride | default $default | replace "." "-" | trunc 48 | trimSuffix "-" -}}
{{- end }}

{{/* The DNS name of the bootstrap service. */}}
{{- define "strandline.bootstrap" -}}
{{ include "strandline.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The DNS domain in which each pod has its name. */}}
{{- define "strandline.podDomain" -}}
{{ include "strandline.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "strandline.passwordSecret" -}}
{{ .Values.authentication.secretName | default (printf "%s-admin" (include "strandline.name" .)) }}
{{- end }}

{{- define "strandline.selector" -}}
app.kubernetes.io/name: strandline
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end }}

{{- define "strandline.labels" -}}
app.kubernetes.io/name: strandline
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Not empty if an init container must ask for the address of the pod's load balancer. */}}
{{- define "strandline.looksUpHost" -}}
{{- with .Values.external }}{{ if and (eq .type "LoadBalancer") (not .addresses) (not .domain) }}true{{ end }}{{ end -}}
{{- end }}

{{/* The same for the rack. */}}
{{- define "strandline.looksUpRack" -}}
{{- if and .Values.kubectlImage .Values.racks.label }}true{{ end -}}
{{- end }}

{{/* The same for either. */}}
{{- define "strandline.looksUp" -}}
{{ include "strandline.looksUpHost" . }}{{ include "strandline.looksUpRack" . }}
{{- end }}

{{/* The ids of the nodes that this upgrade removes, last first, as a JSON list in the field `ids`. */}}
{{- define "strandline.surplus" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "strandline.name" .) | dig "spec" "replicas" 0 -}}
{{- dict "ids" (untilStep (int $running) (int .Values.replicas) -1) | toJson -}}
{{- end }}
