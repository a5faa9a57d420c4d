# The ids of the pods that start without their nodes. This is no part of the pods' template: a change of
# that would restart other pods, and would not get past the first one that is not ready.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "klamm.name" . }}-hold
  labels: {{- include "klamm.labels" (list . "hold") | nindent 4 }}
data:
  hold: {{ join " " .Values.hold | quote }}
