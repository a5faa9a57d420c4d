{{- range $set, $pods := include "klamm.sets" . | fromYaml }}
{{- $labels := include "klamm.labels" (list $ $set) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "klamm.name" $ }}-{{ $set }}
  labels: {{- $labels | nindent 4 }}
spec:
  serviceName: {{ include "klamm.name" $ }}
  replicas: {{ $pods.count }}
  ordinals: {start: {{ $pods.first }}}
  # No controller is ready before the others run. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  # A broker that was removed without being drained may have the only copy of a partition.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Retain}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations:
        # A changed setting restarts the pods. Another broker does not.
        checksum/settings: {{ print (include "klamm.settings" $) $.Values.localPortBase $.Chart.Version | sha256sum | quote }}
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
          {{- include "klamm.container" $ | nindent 10 }}
          args: ["/etc/klamm/$(POD).properties"]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            # 16 bytes in base64, like Kafka's. It is not random, so that `helm template` repeats it, too.
            - name: CLUSTER_ID
              value: "{{ print $.Release.Namespace "/" $.Release.Name | sha256sum | trunc 21 }}A"
            - {{ include "klamm.voters" $ | indent 14 | trim }}
          ports: [{name: metrics, containerPort: 9464}]
          readinessProbe:
            {{- if $.Values.combined }}
            # Each role has a /readyz of its own, and httpGet asks only one.
            exec:
              command:
                - sh
                - -c
                - >-
                  KAFKA_PROCESS_ROLES=`sed -n s/^process.roles=//p /etc/klamm/$POD.properties`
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
            - {name: configuration, mountPath: /etc/klamm}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: configuration, configMap: {name: {{ include "klamm.name" $ }}}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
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
