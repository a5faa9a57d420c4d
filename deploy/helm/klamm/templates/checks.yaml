{{- /* Refuses what values.schema.json cannot. Renders nothing. */}}

{{- if not (regexMatch "^[a-z][-a-z0-9]{0,34}$" .Release.Name) }}
  {{- fail (printf "the release name %s must be a letter and up to 34 of a-z, 0-9 and -: Services are named after it" .Release.Name) }}
{{- end }}

{{- if and .Values.combined (lt (int .Values.brokers) (int .Values.controllers)) }}
  {{- fail (printf "brokers=%v: with combined=true, it must be at least controllers=%v" .Values.brokers .Values.controllers) }}
{{- end }}

{{- range $key, $value := .Values.settings }}
  {{- if has $key (list
    "node.id" "process.roles" "cluster.id" "log.dir" "log.dirs" "metadata.log.dir"
    "listeners" "advertised.listeners" "listener.security.protocol.map" "inter.broker.listener.name"
    "security.inter.broker.protocol" "controller.listener.names" "controller.quorum.voters"
    "controller.quorum.bootstrap.servers" "klamm.liveness.port" "klamm.http.host" "klamm.http.port" "klamm.http.tls")
  }}
    {{- fail (printf "settings.%s cannot be set: the chart decides ids, directories and listeners" $key) }}
  {{- end }}
  {{- if and (hasSuffix ".replication.factor" $key) (gt (int $value) (int $.Values.brokers)) }}
    {{- fail (printf "settings.%s=%v: it must be at most brokers=%v" $key $value $.Values.brokers) }}
  {{- end }}
{{- end }}

{{- /* Other voters or node ids would not match the volumes, and Kubernetes does not change their template. */}}
{{- with (lookup "v1" "ConfigMap" .Release.Namespace (include "klamm.name" .)).data }}
  {{- $inSync := get $.Values.settings "min.insync.replicas" }}
  {{- if and $inSync (not (contains (printf "\nmin.insync.replicas=%v\n" $inSync) (values . | join ""))) }}
    {{- fail "settings.min.insync.replicas cannot be changed by an upgrade: the metadata has kept it since the first start. Use kafka-configs --entity-type brokers --entity-default" }}
  {{- end }}
  {{- $installed := get . "fixed-values.json" | fromJson }}
  {{- range $name, $value := $installed }}
    {{- if ne (toJson $value) (toJson (get $.Values $name)) }}
      {{- fail (printf "%s cannot be changed by an upgrade: it is %s. Uninstall the release first, which deletes its data" $name (toJson $value)) }}
    {{- end }}
  {{- end }}
{{- end }}
