{{/* The fields that all pods of the chart share. */}}
{{- define "strandline.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $field }}: {{- toYaml $value | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers with the program share. */}}
{{- define "strandline.container" -}}
image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The names of the secrets, by their directory in /etc/strandline; empty for those that are not used. */}}
{{- define "strandline.secrets" -}}
tls: {{ .Values.tls.secretName | quote }}
admin: {{ ternary (include "strandline.passwordSecret" .) "" .Values.authentication.enabled | quote }}
external: {{ ternary .Values.external.tlsSecretName "" (ne .Values.external.type "none") | quote }}
{{- end }}

{{/* Without `subPath`, so that renewed certificates and passwords reach running nodes. */}}
{{- define "strandline.secretMounts" -}}
{{- range $directory, $secret := include "strandline.secrets" . | fromYaml }}
{{- if $secret }}
- { name: {{ $directory }}, mountPath: /etc/strandline/{{ $directory }}, readOnly: true }
{{- end }}
{{- end }}
{{- end }}

{{- define "strandline.secretVolumes" -}}
{{- range $directory, $secret := include "strandline.secrets" . | fromYaml }}
{{- if $secret }}
- name: {{ $directory }}
  secret: { secretName: {{ quote $secret }}, defaultMode: 0440 }
{{- end }}
{{- end }}
{{- end }}
