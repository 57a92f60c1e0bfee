{{- $name := include "ottla.name" . }}
{{- $rack := include "ottla.rackSource" . }}
{{- if gt (int .Values.controllers) (int .Values.replicas) }}
{{- fail (printf "controllers is %v, but replicas is only %v: set controllers=1 for fewer than three brokers" .Values.controllers .Values.replicas) }}
{{- end }}
{{- /* New pods with a longer list of voters could form a second cluster among themselves. */}}
{{- $previous := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) }}
{{- $installed := dig "metadata" "annotations" "ottla/controllers" "" $previous }}
{{- if and $installed (ne $installed (toString .Values.controllers)) }}
{{- fail (printf "controllers is %v, but the cluster was installed with %s, which cannot change: set it back" .Values.controllers $installed) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "ottla.labels" (list . "broker") | nindent 4 }}
  annotations:
    ottla/controllers: {{ .Values.controllers | quote }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ .Values.replicas }}
  # No pod is ready before a majority of the controllers runs. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "ottla.selector" (list . "broker") | nindent 6 }}
  template:
    metadata: {{- include "ottla.podMetadata" (list . "broker") | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "ottla.podSpec" . | nindent 6 }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        {{- range list .Values.rack.label "kubernetes.io/hostname" | uniq }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "ottla.selector" (list $ "broker") | nindent 14 }}
        {{- end }}
        {{- end }}
      {{- if eq $rack "node" }}
      initContainers:
        - name: zone
          {{- include "ottla.image" . | nindent 10 }}
          command: [python3, /etc/ottla/zone.py]
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - {name: ZONE_LABEL, value: {{ .Values.rack.label | quote }}}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/ottla, readOnly: true}
            - {name: run, mountPath: /run/ottla}
            - {name: account, mountPath: /run/account, readOnly: true}
      {{- end }}
      containers:
        - name: broker
          {{- include "ottla.image" . | nindent 10 }}
          command: [tini, --, sh, /etc/ottla/start.sh, broker]
          env:
            {{- include "ottla.env" . | nindent 12 }}
            - {name: DOMAIN, value: {{ include "ottla.host" (list . "-headless") }}}
            - {name: CONTROLLERS, value: {{ .Values.controllers | quote }}}
            {{- if .Values.auth.enabled }}
            - name: NODE_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ include "ottla.secret" . }}, key: node-password}}
            {{- end }}
            {{- if eq $rack "podLabel" }}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ .Values.rack.label }}']"}}
            {{- end }}
            {{- with .Values.external }}
            {{- if .enabled }}
            {{- $isNodePort := eq .type "NodePort" }}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            - {name: EXTERNAL_HOSTS, value: {{ join "," .hosts | quote }}}
            - {name: EXTERNAL_DOMAIN, value: {{ .domain | quote }}}
            - {name: EXTERNAL_PORT, value: {{ ternary .firstNodePort .port $isNodePort | quote }}}
            - {name: EXTERNAL_PORT_STEP, value: {{ ternary 1 0 $isNodePort | quote }}}
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .Values.bucket.existingSecret }}
          envFrom:
            - secretRef: {name: {{ . }}}
          {{- end }}
          ports:
            - {name: client, containerPort: 9092}
            - {name: controller, containerPort: 9093}
            - {name: internal, containerPort: 9094}
            {{- if .Values.external.enabled }}
            - {name: external, containerPort: 9095}
            {{- end }}
            - {name: metrics, containerPort: 9404}
          # /livez responds during log recovery and while the node waits for its quorum, so it needs no startup probe.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
            {{- include "ottla.volumeMounts" . | nindent 12 }}
      volumes:
        {{- include "ottla.volumes" . | nindent 8 }}
        {{- if eq $rack "node" }}
        - name: account # only the init container mounts it
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 600}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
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
  labels: {{- include "ottla.labels" (list . "bootstrap") | nindent 4 }}
spec:
  selector: {{- include "ottla.selector" (list . "broker") | nindent 4 }}
  ports:
    - {name: client, port: 9092}
