{{- $surplus := (include "strandline.surplus" . | fromJson).ids }}
{{- if $surplus }}
# Runs before an upgrade lowers `replicas`. If it fails or Helm's timeout passes, no pod is deleted.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "strandline.name" . }}-remove-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  template:
    metadata:
      labels: {{- include "strandline.labels" . | nindent 8 }}
    spec:
      {{- include "strandline.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: remove-nodes
          {{- include "strandline.container" . | nindent 10 }}
          resources:
            requests: { cpu: 50m, memory: 128Mi }
            limits: { memory: 128Mi }
          command: [sh, -c]
          args:
            - | {{- .Files.Get "files/remove-nodes" | trim | nindent 14 }}
            - remove-nodes
            {{- range $surplus }}
            - {{ quote . }}
            {{- end }}
          env:
            - { name: STRANDLINE_BOOTSTRAP, value: "{{ include "strandline.bootstrap" . }}:7070" }
            {{- with include "strandline.clientSettings" . | trim }}{{ nindent 12 . }}{{ end }}
          volumeMounts: {{- include "strandline.secretMounts" . | trim | default "[]" | nindent 12 }}
      volumes: {{- include "strandline.secretVolumes" . | trim | default "[]" | nindent 8 }}
{{- end }}
