{{- if .Values.disruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "strandline.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ int .Values.disruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{- include "strandline.selector" . | nindent 6 }}
{{- end }}
