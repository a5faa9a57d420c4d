# `helm test`: records that are produced to a new topic are consumed again.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "klamm.name" . }}-test
  labels: {{- include "klamm.labels" (list . "test") | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- with .Values.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- include "klamm.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: klamm
      {{- include "klamm.container" (list . "tools") | nindent 6 }}
      args:
        - bash
        - -euxo
        - pipefail
        - -c
        - |
          at="--bootstrap-server {{ include "klamm.name" . }}:9092"
          topic=helm-test-$RANDOM
          kafka-topics $at --create --topic $topic --partitions {{ .Values.brokers }}
          trap 'kafka-topics $at --delete --topic $topic' EXIT
          seq 100 | sed 's/.*/&:&/' | klamm produce $topic $at --key-separator : --timeout 60
          klamm consume $topic $at --from-beginning --max-messages 100 --timeout 60 | sort -n | cmp - <(seq 100)
