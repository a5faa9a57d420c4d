# A server.properties for each pod. The pods of a StatefulSet have the same variables, but not the same
# ports on localhost, and with `combined` not the same roles.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "klamm.name" . }}
  labels: {{- include "klamm.labels" (list . "configuration") | nindent 4 }}
data:
  fixed-values.json: {{ pick .Values "controllers" "combined" "storage" | toJson | quote }}
  {{- range (include "klamm.nodes" . | fromYaml).all }}
  {{- $bound := list }}
  {{- $advertised := list }}
  {{- if has "broker" .roles }}
    {{- $bound = append $bound "PLAINTEXT://:9092,LOCAL://127.0.0.1:29092" }}
    {{- $advertised = append $advertised (printf "PLAINTEXT://%s:9092,LOCAL://localhost:%v" .host .localPort) }}
  {{- end }}
  {{- if has "controller" .roles }}
    {{- $bound = append $bound "CONTROLLER://:9093" }}
    {{- $advertised = append $advertised (printf "CONTROLLER://%s:9093" .host) }}
  {{- end }}
  {{ .pod }}.properties: |
    node.id={{ .id }}
    process.roles={{ join "," .roles }}
    listeners={{ join "," $bound }}
    advertised.listeners={{ join "," $advertised }}
    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,LOCAL:PLAINTEXT,CONTROLLER:PLAINTEXT
    inter.broker.listener.name=PLAINTEXT
    controller.listener.names=CONTROLLER
    log.dirs=/var/lib/klamm/data
    {{- include "klamm.settings" $ | trim | nindent 4 }}
  {{- end }}
