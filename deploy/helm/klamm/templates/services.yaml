{{- $nodes := include "klamm.nodes" . | fromYaml }}
# The bootstrap server of clients: any broker that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "klamm.name" . }}
  labels: {{- include "klamm.labels" (list . "bootstrap") | nindent 4 }}
spec:
  selector: {{- include "klamm.labels" (list . (ternary "node" "broker" .Values.combined)) | nindent 4 }}
  ports: [{name: kafka, port: 9092}]
{{- range $nodes.all }}
---
# A node keeps this address when its pod is replaced. The name of a pod would lead to the former pod for as
# long as DNS caches it, which is 30 s in many clusters.
apiVersion: v1
kind: Service
metadata:
  name: {{ .pod }}
  labels: {{- include "klamm.labels" (list $ "address") | nindent 4 }}
  annotations:
    # If Kubernetes refuses fewer controllers, the remaining ones must not have lost their addresses.
    argocd.argoproj.io/sync-options: PruneLast=true
spec:
  selector: {statefulset.kubernetes.io/pod-name: {{ .pod }}}
  # Nodes have to reach each other to become ready, and to hand over their work when they stop.
  publishNotReadyAddresses: true
  ports:
    {{- if has "broker" .roles }}
    - {name: kafka, port: 9092}
    {{- end }}
    {{- /* For the same reason, these ports do not depend on the number of controllers. */}}
    {{- if or $.Values.combined (has "controller" .roles) }}
    - {name: grpc, port: 9093}
    - {name: pings, port: 9193}
    {{- end }}
    - {name: metrics, port: 9464}
    {{- if eq (len .roles) 2 }}
    - {name: metrics-ctrl, port: 9465}
    {{- end }}
{{- end }}
