{{- $name := include "strandline.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "strandline.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  # Nodes use these names to find each other, and none is ready before a majority has done so.
  publishNotReadyAddresses: true
  selector: {{- include "strandline.selector" . | nindent 4 }}
  ports:
    - { name: peer, port: 7170 }
    - { name: grpc, port: 7070 }
    - { name: kafka, port: 9092 }
    - { name: http, port: 8080 }
---
# Bootstrap address for clients, which then learn the addresses of all nodes.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "strandline.labels" . | nindent 4 }}
spec:
  selector: {{- include "strandline.selector" . | nindent 4 }}
  # Logins of the dashboard and consumers over HTTP exist only on the node that they began with.
  sessionAffinity: ClientIP
  ports:
    - { name: grpc, port: 7070 }
    - { name: kafka, port: 9092 }
    - { name: http, port: 8080 }
{{- $external := .Values.external }}
{{- range $ordinal := until (ternary (int .Values.replicas) 0 (ne $external.type "none")) }}
{{- $pod := printf "%s-%d" $name $ordinal }}
{{- $annotations := deepCopy $external.annotations }}
{{- if lt $ordinal (len $external.annotationsPerNode) }}
  {{- $annotations = mergeOverwrite $annotations (index $external.annotationsPerNode $ordinal) }}
{{- end }}
{{- if and $external.domain (eq $external.type "LoadBalancer") }}
  {{- $annotations = merge $annotations (dict "external-dns.alpha.kubernetes.io/hostname" (printf "%s.%s" $pod $external.domain)) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-external
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "strandline.labels" $ | nindent 4 }}
  {{- with $annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $external.type }}
  externalTrafficPolicy: {{ $external.trafficPolicy }}
  {{- if and $external.sourceRanges (eq $external.type "LoadBalancer") }}
  loadBalancerSourceRanges: {{ toJson $external.sourceRanges }}
  {{- end }}
  # A node also leads partitions while others of its replicas catch up, and while it waits to stop.
  publishNotReadyAddresses: true
  selector:
    {{- include "strandline.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- range $external.protocols }}
    - name: {{ . }}
      port: {{ int (get $external.ports .) }}
      targetPort: external-{{ . }}
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add (get $external.firstNodePorts .) $ordinal }}
      {{- end }}
    {{- end }}
{{- end }}
