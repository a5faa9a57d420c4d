{{- /* Refuses what values.schema.json cannot. Renders nothing. */}}

{{- if not (regexMatch "^[a-z][-a-z0-9]{0,34}$" .Release.Name) }}
  {{- fail (printf "the release name %s must be a letter and up to 34 of a-z, 0-9 and -: Services are named after it" .Release.Name) }}
{{- end }}

{{- if and .Values.combined (lt (int .Values.brokers) (int .Values.controllers)) }}
  {{- fail (printf "brokers=%v: with combined=true, it must be at least controllers=%v" .Values.brokers .Values.controllers) }}
{{- end }}

{{- if lt (include "klamm.volumeBytes" . | int64) 67108864 }}
  {{- fail (printf "storage.size=%s: it must be at least 64Mi" .Values.storage.size) }}
{{- end }}

{{- $ids := list }}
{{- range (include "klamm.nodes" . | fromYaml).all }}{{ $ids = append $ids (int .id) }}{{ end }}
{{- range .Values.hold }}
  {{- if not (has (int .) $ids) }}
    {{- fail (printf "hold must list only the node ids %v, got %v" $ids .) }}
  {{- end }}
{{- end }}

{{- range $key, $value := .Values.settings }}
  {{- if has $key (list
    "node.id" "process.roles" "cluster.id" "log.dir" "log.dirs" "metadata.log.dir"
    "listeners" "advertised.listeners" "listener.security.protocol.map" "inter.broker.listener.name"
    "security.inter.broker.protocol" "controller.listener.names" "controller.quorum.voters"
    "controller.quorum.bootstrap.servers" "klamm.quorum.begin.alone" "klamm.liveness.port"
    "klamm.http.host" "klamm.http.port" "klamm.http.tls" "klamm.faults.socket")
  }}
    {{- fail (printf "settings.%s cannot be set: the chart decides ids, directories and listeners" $key) }}
  {{- end }}
  {{- if or (regexMatch "^(ssl|sasl|authorizer|principal)\\." $key) (has $key (list
    "super.users" "allow.everyone.if.no.acl.found" "connections.max.reauth.ms"
    "connection.failed.authentication.delay.ms"))
  }}
    {{- fail (printf "settings.%s cannot be set: the chart has no TLS, passwords or ACLs. networkPolicy limits who can connect" $key) }}
  {{- end }}
  {{- if regexMatch "\\$\\{[^}:]+:.+\\}" (toString $value) }}
    {{- fail (printf "settings.%s=%s: Klamm does not support config providers" $key $value) }}
  {{- end }}
  {{- if and (has $key (list "max.connections" "max.connections.per.ip")) (eq (int $value) 0) }}
    {{- fail (printf "settings.%s=0: it must be positive, or the brokers could not connect to each other" $key) }}
  {{- end }}
  {{- $countsBrokers := regexMatch "\\.(replication\\.factor|insync\\.replicas|min\\.isr|min\\.brokers)$" $key }}
  {{- if and $countsBrokers (gt (int $value) (int $.Values.brokers)) }}
    {{- fail (printf "settings.%s=%v: it must be at most brokers=%v" $key $value $.Values.brokers) }}
  {{- end }}
{{- end }}

{{- /*
The rest compares the values with what is in the cluster, to refuse a change by name and before anything
is applied. Under `helm template`, `lookup` finds nothing: see volumeClaimTemplates in statefulsets.yaml.
*/}}
{{- $name := include "klamm.name" . }}
{{- $set := ternary "node" "controller" .Values.combined }}
{{- $otherSet := ternary "controller" "node" .Values.combined }}
{{- $startAnew := "To begin a new cluster, uninstall the release and delete its volumes" }}

{{- /* Volumes outlast their release, so these two also hold for a new install. */}}
{{- $volume := (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-%s-1" $name $set)).metadata }}
{{- $otherVolume := (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-%s-1" $name $otherSet)).metadata }}
{{- if and $otherVolume (not $otherVolume.deletionTimestamp) (not $volume) }}
  {{- fail (printf "combined cannot be changed: the volumes are those of combined=%v. %s" (not .Values.combined) $startAnew) }}
{{- end }}
{{- if and $volume (not $volume.deletionTimestamp) }}
  {{- $controllers := dig "labels" "klamm/controllers" "" $volume }}
  {{- if and $controllers (ne (int $controllers) (int .Values.controllers)) }}
    {{- fail (printf "controllers cannot be changed: the volumes are those of controllers=%s. %s" $controllers $startAnew) }}
  {{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-%s" $name $set) }}
  {{- $installed := dig "metadata" "annotations" "klamm/storage" "{}" . | fromJson }}
  {{- range $key, $value := $installed }}
    {{- if ne $value (get $.Values.storage $key) }}
      {{- fail (printf "storage.%s cannot be changed by an upgrade: it is %q, and Kubernetes does not change the template of volumes" $key $value) }}
    {{- end }}
  {{- end }}
  {{- $inSync := get $.Values.settings "min.insync.replicas" }}
  {{- $installedInSync := 0 }}
  {{- range (first .spec.template.spec.containers).env }}
    {{- if eq .name "KAFKA_MIN_INSYNC_REPLICAS" }}{{ $installedInSync = int .value }}{{ end }}
  {{- end }}
  {{- if and $inSync (ne (int $inSync) $installedInSync) }}
    {{- fail "settings.min.insync.replicas cannot be changed by an upgrade: it counts only at the first start. Use kafka-configs --entity-type brokers --entity-default" }}
  {{- end }}
{{- end }}
