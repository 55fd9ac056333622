{{/*
The configuration of the nodes is in the variables of their pods. With a ConfigMap, a container that restarts during an
upgrade would read the new settings in a pod that lacks their volumes.
*/}}

{{/* Adds the keys of `from` to `into`. `--set config.log.level=debug` arrives as nested maps. */}}
{{- define "strandline.flatten" -}}
{{- range $key, $value := .from }}
  {{- $name := printf "%s%s" $.prefix $key }}
  {{- if kindIs "map" $value }}
    {{- include "strandline.flatten" (dict "from" $value "into" $.into "prefix" (printf "%s." $name)) }}
  {{- else if kindIs "slice" $value }}
    {{- $_ := set $.into $name (join (ternary ";" "," (eq $name "super.users")) $value) }}
  {{- else if kindIs "string" $value }}
    {{- $_ := set $.into $name $value }}
  {{- else if and (kindIs "float64" $value) (ge $value 9007199254740992.0) }}
    {{- fail (printf "config has a number for %s that Helm rounds; put it in quotes" $name) }}
  {{- else if not (kindIs "invalid" $value) }}
    {{- /* `toString` would write large numbers with an exponent. */}}
    {{- $_ := set $.into $name (toJson $value) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The variables for the node's configuration keys. */}}
{{- define "strandline.settings" -}}
{{- $host := printf "$(POD_NAME).%s" (include "strandline.podDomain" .) }}
{{- $own := dict "data.dir" "/var/lib/strandline" "shutdown.timeout.ms" (printf "%ds" (int .Values.restart.shutdownSeconds)) }}
{{- range $listener, $port := dict "peer" 7170 "grpc" 7070 "kafka" 9092 "http" 8080 }}
  {{- $_ := set $own (printf "listen.%s" $listener) (printf "%s:%d" $.Values.listenAddress $port) }}
  {{- $_ := set $own (printf "advertise.%s" $listener) (printf "%s:%d" $host $port) }}
{{- end }}

{{- if .Values.tls.secretName }}
  {{- $_ := set $own "tls.listeners" "grpc,kafka,http,peer" }}
  {{- $_ := set $own "tls.certificate.file" "/etc/strandline/tls/tls.crt" }}
  {{- $_ := set $own "tls.key.file" "/etc/strandline/tls/tls.key" }}
  {{- $_ := set $own "tls.ca.file" "/etc/strandline/tls/ca.crt" }}
{{- end }}

{{- $given := dict }}
{{- include "strandline.flatten" (dict "from" .Values.config "into" $given "prefix" "") }}
{{- if .Values.authentication.enabled }}
  {{- $_ := set $own "client.authentication" "required" }}
  {{- $_ := set $own "authorizer.enable" "true" }}
  {{- $_ := set $own "super.user.password.file" "/etc/strandline/admin/password" }}
  {{- $_ := set $given "super.users" (get $given "super.users" | splitList ";" | concat (list "User:admin") | compact | uniq | join ";") }}
{{- end }}

{{- if ne .Values.external.type "none" }}
  {{- $listeners := list }}
  {{- $protocols := list }}
  {{- $security := list }}
  {{- range .Values.external.protocols }}
    {{- $name := printf "EXTERNAL_%s" (upper .) }}
    {{- $listeners = append $listeners (printf "%s://%s:%d" $name $.Values.listenAddress (int (get $.Values.external.ports .))) }}
    {{- $protocols = append $protocols (printf "%s:%s" $name .) }}
    {{- if $.Values.external.tlsSecretName }}
      {{- $security = append $security (printf "%s:%s" $name (ternary "SASL_SSL" "SSL" $.Values.authentication.enabled)) }}
      {{- $_ := set $own (printf "listener.name.external_%s.tls.certificate.file" .) "/etc/strandline/external/tls.crt" }}
      {{- $_ := set $own (printf "listener.name.external_%s.tls.key.file" .) "/etc/strandline/external/tls.key" }}
    {{- end }}
  {{- end }}
  {{- $_ := set $own "listeners" (join "," $listeners) }}
  {{- $_ := set $own "listener.protocol.map" (join "," $protocols) }}
  {{- if $security }}{{ $_ := set $own "listener.security.protocol.map" (join "," $security) }}{{ end }}
{{- end }}

{{- /* files/start sets these. */}}
{{- $perPod := list "node.id" "broker.id" "form.cluster" "join" "advertised.listeners" (ternary "broker.rack" "" (ne .Values.racks.label "")) }}
{{- $kafkasNames := list "log.dir" "log.dirs" "controller.quorum.voters" "controller.quorum.bootstrap.servers" }}
{{- range $key, $value := $given }}
  {{- if or (hasKey $own (lower $key)) (has (lower $key) (concat $perPod $kafkasNames)) }}
    {{- fail (printf "config has the key %s, which the chart sets from its other values; remove it" $key) }}
  {{- end }}
  {{- /* Kubernetes would expand $(NAME), and turn $$ into $. */}}
  {{- $_ := set $own $key (replace "$" "$$" $value) }}
{{- end }}
{{- range $key, $value := $own }}
- name: STRANDLINE_{{ $key | replace "." "_" | upper }}
  value: {{ toJson $value }}
{{- end }}
{{- end }}

{{/* The variables with which commands in a pod reach the cluster, but for the address. */}}
{{- define "strandline.clientSettings" -}}
{{- if .Values.tls.secretName }}
- { name: STRANDLINE_CA_FILE, value: /etc/strandline/tls/ca.crt }
{{- end }}
{{- if .Values.authentication.enabled }}
- { name: STRANDLINE_USER, value: admin }
- { name: STRANDLINE_PASSWORD_FILE, value: /etc/strandline/admin/password }
{{- end }}
{{- end }}

{{/* Refuses combinations of values that values.schema.json cannot explain. */}}
{{- define "strandline.validate" -}}
{{- $external := .Values.external }}
{{- $replicas := int .Values.replicas }}
{{- if ne $external.type "none" }}
  {{- if not (or .Values.authentication.enabled $external.allowAnonymous) }}
    {{- fail "external access would be open to everybody; set authentication.enabled, or external.allowAnonymous" }}
  {{- end }}
  {{- if and $external.addresses $external.domain }}
    {{- fail "external.addresses and external.domain are both set; choose one" }}
  {{- end }}
  {{- if and $external.addresses (lt (len $external.addresses) $replicas) }}
    {{- fail (printf "external.addresses has %d entries for %d replicas; give one for each node" (len $external.addresses) $replicas) }}
  {{- end }}
  {{- if and (include "strandline.looksUpHost" .) (not .Values.kubectlImage) }}
    {{- fail "nodes must know the addresses of their load balancers; set external.domain, external.addresses or kubectlImage" }}
  {{- end }}
  {{- $ports := list 7070 7170 8080 9092 }}
  {{- $nodePorts := list }}
  {{- range $external.protocols }}
    {{- $ports = append $ports (int (get $external.ports .)) }}
    {{- $first := int (get $external.firstNodePorts .) }}
    {{- $nodePorts = concat $nodePorts (untilStep $first (int (add $first $replicas)) 1) }}
  {{- end }}
  {{- if ne (len $ports) (len (uniq $ports)) }}
    {{- fail "external.ports must differ from each other, and from 7070, 7170, 8080 and 9092" }}
  {{- end }}
  {{- if and (eq $external.type "NodePort") (ne (len $nodePorts) (len (uniq $nodePorts))) }}
    {{- fail (printf "external.firstNodePorts overlap: each needs %d consecutive ports" $replicas) }}
  {{- end }}
{{- end }}
{{- if and .Values.racks.required (not .Values.racks.label) }}
  {{- fail "racks.required needs racks.label" }}
{{- end }}
{{- if not (or .Values.kubectlImage (has .Values.racks.label (list "" "topology.kubernetes.io/zone" "topology.kubernetes.io/region"))) }}
  {{- fail (printf "Kubernetes does not give pods the label %s of their machine; set kubectlImage" .Values.racks.label) }}
{{- end }}
{{- if and .Values.serviceMonitor.enabled .Values.authentication.enabled (not .Values.serviceMonitor.secretName) }}
  {{- fail "Prometheus must log in; set serviceMonitor.secretName" }}
{{- end }}
{{- end }}
