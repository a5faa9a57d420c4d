{{- /*
Refuses an upgrade that would restart a ready pod while another of its set is down. Renders nothing.

Kubernetes updates from the highest number to the lowest. With podManagementPolicy: Parallel, it waits only for
the pods that it has passed. So a pod that is down holds up those below it, but not those above it.
*/}}
{{- $isForced := eq (int .Values.forceRevision) .Release.Revision }}
{{- range $set, $pods := include "klamm.sets" . | fromYaml }}
  {{- $name := printf "%s-%s" (include "klamm.name" $) $set }}
  {{- $installed := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name }}
  {{- $template := include "klamm.podTemplate" (list $ $set) | sha256sum }}
  {{- if and $installed (not $isForced) (ne $template (dig "metadata" "annotations" "klamm/template" "" $installed)) }}
    {{- $down := "" }}
    {{- range $id := untilStep (int $pods.first) (add $pods.first (min $pods.count $installed.spec.replicas) | int) 1 }}
      {{- $podName := printf "%s-%d" $name $id }}
      {{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName }}
      {{- $isReady := false }}
      {{- range dig "status" "conditions" list $pod }}
        {{- if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = not $pod.metadata.deletionTimestamp }}{{ end }}
      {{- end }}
      {{- if not $isReady }}
        {{- $down = $podName }}
      {{- else if $down }}
        {{- fail (printf "this upgrade would restart %s while %s is not ready, which may stop the cluster. Bring that pod back first, or accept an outage with --set forceRevision=%d" $podName $down $.Release.Revision) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
