{{/* The name of the bootstrap Service, with which all other names begin. */}}
{{- define "klamm.name" -}}
{{ .Release.Name }}{{ if not (contains "klamm" .Release.Name) }}-klamm{{ end }}
{{- end }}

{{/*
The StatefulSets, as YAML: for each name the node id of its first pod, and the number of pods.
A pod's number is its node id. A broker's id must not depend on any other value: its volume has that id.
With `combined` there is only one set, so that an upgrade never restarts two brokers at once.
*/}}
{{- define "klamm.sets" -}}
{{- if .Values.combined }}
node: {first: 1, count: {{ .Values.brokers }}}
{{- else }}
controller: {first: 1, count: {{ .Values.controllers }}}
broker: {first: 101, count: {{ .Values.brokers }}}
{{- end }}
{{- end }}

{{/* All nodes, as YAML: the lists `all`, `controllers` and `brokers`. */}}
{{- define "klamm.nodes" -}}
{{- $nodes := dict "all" list "controllers" list "brokers" list }}
{{- range $set, $pods := include "klamm.sets" . | fromYaml }}
  {{- range $id := untilStep (int $pods.first) (add $pods.first $pods.count | int) 1 }}
    {{- $roles := list }}
    {{- if ne $set "controller" }}{{ $roles = append $roles "broker" }}{{ end }}
    {{- if le $id (int $.Values.controllers) }}{{ $roles = append $roles "controller" }}{{ end }}
    {{- $pod := printf "%s-%s-%d" (include "klamm.name" $) $set $id }}
    {{- $host := printf "%s.%s.svc" $pod $.Release.Namespace }}
    {{- $node := dict "id" $id "pod" $pod "host" $host "roles" $roles "localPort" (add $.Values.localPortBase $id) }}
    {{- $_ := set $nodes "all" (append $nodes.all $node) }}
    {{- range $roles }}{{ $_ := set $nodes (print . "s") (append (get $nodes (print . "s")) $node) }}{{ end }}
  {{- end }}
{{- end }}
{{- toYaml $nodes }}
{{- end }}

{{/* storage.size in bytes. */}}
{{- define "klamm.volumeBytes" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x400 "Mi" 0x100000 "Gi" 0x40000000 "Ti" 0x10000000000 }}
{{- $number := regexFind "^[0-9.]+" .Values.storage.size }}
{{- mulf $number (get $units (trimPrefix $number .Values.storage.size)) | int64 }}
{{- end }}

{{/*
The settings that all nodes share, as variables of a container. They are in the pods' template and not in a
ConfigMap, so that a pod keeps the settings with which it was created.
*/}}
{{- define "klamm.settings" -}}
{{- /* Without the replication factors, a topic that is created before all brokers have registered would get fewer replicas. */}}
{{- $replicas := min 3 .Values.brokers }}
{{- /* Brokers limit segments to this share of their file system, too, but that may be a whole machine's. */}}
{{- $segmentBytes := min 0x40000000 (div (include "klamm.volumeBytes" .) 16) }}
{{- $settings := dict
  "log.segment.bytes" $segmentBytes
  "default.replication.factor" $replicas
  "offsets.topic.replication.factor" $replicas
  "transaction.state.log.replication.factor" $replicas
  "controller.quorum.auto.join.enable" true
}}
{{- if eq (int .Values.controllers) 1 }}{{ $_ := set $settings "klamm.quorum.begin.alone" true }}{{ end }}
{{- range $key, $value := .Values.settings }}{{ $_ := set $settings $key $value }}{{ end }}
{{- range $key, $value := $settings }}
{{- /* JSON has no exponent in large numbers. Kubernetes would expand $(NAME), and turns $$ into $. */}}
- name: KAFKA_{{ $key | replace "." "_" | upper }}
  value: {{ kindIs "string" $value | ternary (toString $value) (toJson $value) | replace "$" "$$" | quote }}
{{- end }}
{{- end }}

{{/* The variable from which both a node and the command `klamm` learn the controllers. */}}
{{- define "klamm.voters" -}}
name: KAFKA_CONTROLLER_QUORUM_VOTERS
value: {{ range $index, $node := (include "klamm.nodes" . | fromYaml).controllers }}
  {{- if $index }},{{ end }}{{ $node.id }}@{{ $node.host }}:9093
{{- end }}
{{- end }}

{{/* The labels that select all pods of the release. */}}
{{- define "klamm.releaseLabels" -}}
app.kubernetes.io/name: klamm
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels that select the pods of a component. Takes a list: the root, and its name. */}}
{{- define "klamm.labels" -}}
{{ include "klamm.releaseLabels" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* What all pods have. They meet the "restricted" Pod Security Standard. */}}
{{- define "klamm.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* What all containers have. Takes a list: the root, and a key of `resources`. */}}
{{- define "klamm.container" -}}
{{- $values := (first .).Values -}}
image: {{ printf "%s:%s" $values.image.repository $values.image.tag | quote }}
imagePullPolicy: {{ $values.image.pullPolicy }}
resources: {{ dig (last .) dict ($values.resources | default dict) | toJson }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
