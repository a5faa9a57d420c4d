{{- range $set, $pods := include "klamm.sets" . | fromYaml }}
{{- $labels := include "klamm.labels" (list $ $set) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "klamm.name" $ }}-{{ $set }}
  labels: {{- $labels | nindent 4 }}
  annotations:
    klamm/storage: {{ pick $.Values.storage "size" "className" | toJson | quote }}
    # Tells rollout.yaml whether an upgrade restarts the pods.
    klamm/template: {{ include "klamm.podTemplate" (list $ $set) | sha256sum | quote }}
spec:
  serviceName: {{ include "klamm.name" $ }}
  replicas: {{ $pods.count }}
  ordinals: {start: {{ $pods.first }}}
  # No controller is ready before the others run. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ ternary "Retain" "Delete" $.Values.storage.keep }}
    # A broker that was removed without being drained may have the only copy of a partition.
    whenScaled: Retain
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template: {{- include "klamm.podTemplate" (list $ $set) | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          # The voters are in the metadata log, and do not follow this value. Kubernetes refuses any
          # change of this template, however the chart is applied.
          klamm/controllers: "{{ $.Values.controllers }}"
        annotations:
          # Volumes get the labels of the selector, by which Argo CD may take them for leftovers.
          argocd.argoproj.io/sync-options: Prune=false,Delete=false
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $.Values.storage.size | quote }}}}
        {{- with $.Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "klamm.name" $ }}-{{ $set }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
{{- end }}
