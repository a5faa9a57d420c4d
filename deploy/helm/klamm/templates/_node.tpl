{{/* The pod template of a StatefulSet. Takes a list: the root, and the name of the set. */}}
{{- define "klamm.podTemplate" -}}
{{- $set := last . }}
{{- $labels := include "klamm.labels" . }}
{{- $ := first . -}}
metadata:
  labels: {{- $labels | nindent 4 }}
  {{- with $.Values.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- include "klamm.pod" $ | nindent 2 }}
  # So that a test can kill or freeze the node: process 1 ignores these signals from its own container.
  shareProcessNamespace: true
  topologySpreadConstraints:
    - topologyKey: kubernetes.io/hostname
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {{- $labels | nindent 10 }}
  containers:
    - name: klamm
      {{- include "klamm.container" (list $ $set) | nindent 6 }}
      # Kubernetes would expand $(NAME), and turns $$ into $.
      args:
        - sh
        - -c
        - |
          {{- $.Files.Get "files/start.sh" | replace "$" "$$" | trim | nindent 10 }}
      env:
        - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: HOST, value: "$(POD).{{ $.Release.Namespace }}.svc"}
        - {name: CONTROLLERS, value: "{{ $.Values.controllers }}"}
        - {name: HAS_BROKER, value: "{{ ne $set "controller" }}"}
        - {name: LOCAL_PORT_BASE, value: "{{ $.Values.localPortBase }}"}
        # 16 bytes in base64, like Kafka's. It is not random, so that `helm template` repeats it, too.
        - name: CLUSTER_ID
          value: "{{ print $.Release.Namespace "/" $.Release.Name | sha256sum | trunc 21 }}A"
        - {{ include "klamm.voters" $ | indent 10 | trim }}
        {{- include "klamm.settings" $ | trim | nindent 8 }}
      ports:
        - {name: metrics, containerPort: 9464}
        {{- if $.Values.combined }}
        - {name: metrics-ctrl, containerPort: 9465}
        {{- end }}
      # The other probes wait for this one, so a pod that is held is neither ready nor killed.
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 1
        timeoutSeconds: 5
        failureThreshold: 2147483647
      readinessProbe:
        {{- if $.Values.combined }}
        # Each role has a /readyz of its own, and httpGet asks only one.
        exec:
          command:
            - sh
            - -c
            - |
              export KAFKA_PROCESS_ROLES=broker
              if [ "${POD##*-}" -le "$CONTROLLERS" ]; then KAFKA_PROCESS_ROLES=broker,controller; fi
              exec python -S /opt/klamm/share/healthcheck.py
        {{- else }}
        httpGet: {path: /readyz, port: metrics}
        {{- end }}
        periodSeconds: 2
        timeoutSeconds: 5
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 12
      volumeMounts:
        - {name: data, mountPath: /var/lib/klamm}
        - {name: hold, mountPath: /etc/klamm}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - {name: hold, configMap: {name: {{ include "klamm.name" $ }}-hold}}
    - {name: tmp, emptyDir: {}}
{{- end }}
