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
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      {{- with $.Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "klamm.pod" $ | nindent 6 }}
      # So that a test can kill or freeze the node: process 1 ignores these signals from its own container.
      shareProcessNamespace: true
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      containers:
        - name: klamm
          {{- include "klamm.container" (list $ $set) | nindent 10 }}
          # Kubernetes would expand $(NAME), and turns $$ into $.
          args:
            - sh
            - -c
            - |
              {{- $.Files.Get "files/start.sh" | replace "$" "$$" | trim | nindent 14 }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: HOST, value: "$(POD).{{ $.Release.Namespace }}.svc"}
            - {name: CONTROLLERS, value: "{{ $.Values.controllers }}"}
            - {name: HAS_BROKER, value: "{{ ne $set "controller" }}"}
            - {name: LOCAL_PORT_BASE, value: "{{ $.Values.localPortBase }}"}
            # 16 bytes in base64, like Kafka's. It is not random, so that `helm template` repeats it, too.
            - name: CLUSTER_ID
              value: "{{ print $.Release.Namespace "/" $.Release.Name | sha256sum | trunc 21 }}A"
            - {{ include "klamm.voters" $ | indent 14 | trim }}
            {{- include "klamm.settings" $ | trim | nindent 12 }}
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
