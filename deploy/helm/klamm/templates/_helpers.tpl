{{/* The name of the bootstrap Service, with which all other names begin. */}}
{{- define "klamm.name" -}}
{{ .Release.Name }}{{ if not (contains "klamm" .Release.Name) }}-klamm{{ end }}
{{- end }}

{{/*
The StatefulSets, as YAML: for each name the node id of its first pod, and the number of pods.
A pod's number is its node id, and the controllers have the first ids, as in the Compose file.
With `combined` there is only one set, so that an upgrade never restarts two brokers at once.
*/}}
{{- define "klamm.sets" -}}
{{- if .Values.combined }}
node: {first: 1, count: {{ .Values.brokers }}}
{{- else }}
controller: {first: 1, count: {{ .Values.controllers }}}
broker: {first: {{ add1 .Values.controllers }}, count: {{ .Values.brokers }}}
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

{{/* The lines of server.properties that all nodes share. */}}
{{- define "klamm.settings" -}}
{{- $replicas := min 3 .Values.brokers }}
{{- $inSync := max 1 (sub $replicas 1) }}
{{- $settings := dict
  "default.replication.factor" $replicas
  "offsets.topic.replication.factor" $replicas
  "transaction.state.log.replication.factor" $replicas
  "min.insync.replicas" $inSync
  "transaction.state.log.min.isr" $inSync
  "controller.quorum.auto.join.enable" true
}}
{{- if eq (int .Values.controllers) 1 }}{{ $_ := set $settings "klamm.quorum.begin.alone" true }}{{ end }}
{{- range $key, $value := .Values.settings }}{{ $_ := set $settings $key $value }}{{ end }}
{{- range $key, $value := $settings }}
{{- /* JSON's escapes are those of a properties file, and it has no exponent in large numbers. */}}
{{ $key }}={{ toJson $value | trimPrefix "\"" | trimSuffix "\"" }}
{{- end }}
{{- end }}

{{/* The variable from which both a node and the command `klamm` learn the controllers. */}}
{{- define "klamm.voters" -}}
name: KAFKA_CONTROLLER_QUORUM_VOTERS
value: {{ range $index, $node := (include "klamm.nodes" . | fromYaml).controllers }}
  {{- if $index }},{{ end }}{{ $node.id }}@{{ $node.host }}:9093
{{- end }}
{{- end }}

{{/* The labels that select the pods of a component. Takes a list: the root, and its name. */}}
{{- define "klamm.labels" -}}
app.kubernetes.io/name: klamm
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* What all pods have, and below, all containers. They meet the "restricted" Pod Security Standard. */}}
{{- define "klamm.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "klamm.container" -}}
image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{ toJson .Values.resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
