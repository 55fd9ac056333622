{{- /* `helm upgrade --reuse-values` of an earlier chart has no `apply`. */}}
{{- $apply := .Values.apply | default dict }}
{{- if $apply.file }}
{{- range $path, $_ := $apply.files }}
  {{- if or (hasPrefix "/" $path) (hasPrefix ".." $path) (has ".." (splitList "/" $path)) }}
    {{- fail (printf "apply.files has the path %s, which Kubernetes cannot mount; put the schema below the directory of apply.file" $path) }}
  {{- end }}
{{- end }}
{{- /*
`helm template` renders an installation each time, and `kubectl apply` neither runs nor changes a job that exists. So each
such rendering names a new job. A digest of the file would not do: after a revert, the job of that name has already run.
*/}}
{{- $suffix := ternary (printf "-%s" (randAlphaNum 6 | lower)) "" .Release.IsInstall }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "strandline.name" . }}-apply
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
# Binary, so that every encoding arrives unchanged. A key cannot be a path, so it is the path's digest.
binaryData:
  file: {{ b64enc $apply.file | quote }}
  {{- range $path, $text := $apply.files }}
  {{ sha256sum $path | quote }}: {{ b64enc $text | quote }}
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "strandline.name" . }}-apply{{ $suffix }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  ttlSecondsAfterFinished: 86400
  # The attempts span ten minutes, because the nodes refuse the job's TLS and login until an upgrade has turned these on.
  backoffLimit: 6
  # Another attempt does not mend a wrong file.
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: { operator: In, values: [2] }
  template:
    metadata:
      labels:
        {{- include "strandline.labels" . | nindent 8 }}
        app.kubernetes.io/component: apply
    spec:
      {{- include "strandline.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: apply
          {{- include "strandline.container" . | nindent 10 }}
          resources:
            requests: { cpu: 50m, memory: 256Mi }
            limits: { memory: 256Mi }
          command: [strandline, apply]
          args:
            - /etc/strandline/apply/apply.file
            # The nodes may still be starting.
            - --timeout=2m
            {{- if $apply.prune }}
            - --prune
            {{- end }}
            {{- if $apply.deleteRecords }}
            - --yes
            {{- end }}
          env:
            - { name: STRANDLINE_BOOTSTRAP, value: "{{ include "strandline.bootstrap" . }}:7070" }
            {{- with include "strandline.clientSettings" . | trim }}{{ nindent 12 . }}{{ end }}
          {{- with $apply.secretName }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          volumeMounts:
            - { name: apply, mountPath: /etc/strandline/apply, readOnly: true }
            {{- with include "strandline.secretMounts" . | trim }}{{ nindent 12 . }}{{ end }}
      volumes:
        - name: apply
          configMap:
            name: {{ include "strandline.name" . }}-apply
            items:
              - { key: file, path: apply.file }
              {{- range $path, $_ := $apply.files }}
              - { key: {{ sha256sum $path | quote }}, path: {{ quote $path }} }
              {{- end }}
        {{- with include "strandline.secretVolumes" . | trim }}{{ nindent 8 . }}{{ end }}
{{- end }}
