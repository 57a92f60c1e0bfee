{{- $name := include "ottla.name" . }}
{{- include "ottla.checkName" . }}
{{- include "ottla.checkControllers" . }}
{{- include "ottla.checkFixedValues" . }}
{{- include "ottla.checkReplicas" . }}
{{- include "ottla.checkRollout" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" (list . "broker") | nindent 4 }}
  annotations:
    ottla/controllers: {{ .Values.controllers | quote }}
    ottla/replicas: {{ .Values.replicas | quote }}
    ottla/protocol: {{ include "ottla.protocol" . }}
    ottla/persistence: {{ include "ottla.persistence" . | quote }}
    ottla/guard-rollout: {{ and .Values.upgrade.admissionPolicy (not .Values.upgrade.force) | quote }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ .Values.replicas }}
  # No pod is ready before a majority of the controllers runs. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Without a partition, a deleted pod could return with the previous revision.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "ottla.selector" (list . "broker") | nindent 6 }}
  template:
    metadata: {{- include "ottla.podMetadata" (list . "broker") | nindent 6 }}
        checksum/pod: {{ include "ottla.broker.checksum" . }}
    spec: {{- include "ottla.broker.podSpec" . | nindent 6 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        # This outlasts `helm uninstall`. It is also immutable, which protects installations without Helm's `lookup`.
        annotations:
          ottla/controllers: {{ .Values.controllers | quote }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
---
# The names of the pods. Nodes must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-headless
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" (list . "broker") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "ottla.selector" (list . "broker") | nindent 4 }}
  ports:
    - {name: client, port: 9092}
    - {name: controller, port: 9093}
    - {name: internal, port: 9094}
    - {name: metrics, port: 9404}
---
# The bootstrap address, which leads to a broker that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" (list . "bootstrap") | nindent 4 }}
spec:
  selector: {{- include "ottla.selector" (list . "broker") | nindent 4 }}
  ports:
    - {name: client, port: 9092}
