{{- if .Values.console }}
{{- $labels := include "klamm.labels" (list . "console") }}
# It has no Service: without a password, the page opens only under the name localhost.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "klamm.name" . }}-console
  labels: {{- $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations: {{ merge (dict "kubectl.kubernetes.io/default-container" "klamm") .Values.podAnnotations | toJson }}
    spec:
      {{- include "klamm.pod" . | nindent 6 }}
      # The console ends if there is no broker yet, and Kubernetes would restart it ever more slowly.
      initContainers:
        - name: wait
          {{- include "klamm.container" (list . "tools") | nindent 10 }}
          args: [sh, -c, "until nc -z -w 1 {{ include "klamm.name" . }} 9092; do sleep 1; done"]
      containers:
        - name: klamm
          {{- include "klamm.container" (list . "tools") | nindent 10 }}
          args: [klamm, console, --host=0.0.0.0, --port=9099]
          env:
            - {{ include "klamm.voters" . | indent 14 | trim }}
          readinessProbe: {tcpSocket: {port: 9099}, periodSeconds: 2}
{{- end }}
