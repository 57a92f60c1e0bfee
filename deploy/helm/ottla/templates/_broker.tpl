{{- define "ottla.broker.podSpec" -}}
{{- $name := include "ottla.name" . -}}
{{- $rack := include "ottla.rackSource" . -}}
serviceAccountName: {{ $name }}
{{- include "ottla.podSpec" . | nindent 0 }}
{{- with .Values.affinity }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
topologySpreadConstraints:
  {{- with .Values.topologySpreadConstraints }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- range list .Values.rack.label "kubernetes.io/hostname" | uniq }}
  - topologyKey: {{ . }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "ottla.selector" (list $ "broker") | nindent 8 }}
  {{- end }}
  {{- end }}
{{- if eq $rack "node" }}
initContainers:
  - name: zone
    {{- include "ottla.image" . | nindent 4 }}
    command: [python3, /etc/ottla/zone.py]
    env:
      - name: NODE_NAME
        valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
      - {name: ZONE_LABEL, value: {{ .Values.rack.label | quote }}}
    resources: {{- toYaml .Values.resources | nindent 6 }}
    volumeMounts:
      - {name: config, mountPath: /etc/ottla, readOnly: true}
      - {name: run, mountPath: /run/ottla}
      - {name: account, mountPath: /run/account, readOnly: true}
{{- end }}
containers:
  - name: broker
    {{- include "ottla.image" . | nindent 4 }}
    command: [tini, --, sh, /etc/ottla/start.sh, broker]
    env:
      {{- include "ottla.env" . | nindent 6 }}
      - {name: DOMAIN, value: {{ include "ottla.host" (list . "-headless") }}}
      - {name: CONTROLLERS, value: {{ .Values.controllers | quote }}}
      - {name: OTTLA_CLIENT_CONFIG, value: /etc/ottla/admin.properties}
      {{- include "ottla.password" (list . "ADMIN_PASSWORD" "admin") | nindent 6 }}
      {{- if .Values.auth.enabled }}
      {{- include "ottla.password" (list . "NODE_PASSWORD" "node") | nindent 6 }}
      {{- /* The generated secret has all keys. Another one may gain a key with its service, which needs a restart. */}}
      {{- $secret := include "ottla.secret" . }}
      {{- range list "registry" "connect" }}
      {{- if or (get $.Values .).enabled (eq $secret (print $name "-auth")) }}
      - name: {{ upper . }}_PASSWORD
        valueFrom: {secretKeyRef: {name: {{ $secret }}, key: {{ . }}-password, optional: true}}
      {{- end }}
      {{- end }}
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
      {{- with .Values.extraEnv }}{{ toYaml . | nindent 6 }}{{ end }}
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
    # /livez responds during log recovery and while the node waits for its quorum. This allows for a node short of CPU.
    startupProbe:
      httpGet: {path: /livez, port: metrics}
      periodSeconds: 2
      timeoutSeconds: 10
      failureThreshold: 150
    livenessProbe:
      httpGet: {path: /livez, port: metrics}
      periodSeconds: 10
      timeoutSeconds: 10
      failureThreshold: 6
    readinessProbe:
      httpGet: {path: /readyz, port: metrics}
      periodSeconds: 2
      timeoutSeconds: 5
      failureThreshold: 2
    resources: {{- toYaml .Values.resources | nindent 6 }}
    volumeMounts:
      - {name: data, mountPath: /var/lib/kafka/data}
      {{- include "ottla.volumeMounts" (list . "broker") | nindent 6 }}
volumes:
  {{- include "ottla.volumes" (list . "broker") | nindent 2 }}
  {{- if eq $rack "node" }}
  - name: account # only the init container mounts it
    projected:
      sources:
        - serviceAccountToken: {path: token, expirationSeconds: 600}
        - configMap: {name: kube-root-ca.crt}
  {{- end }}
{{- end -}}

{{/* It differs from a pod's annotation if this revision replaces the pod. */}}
{{- define "ottla.broker.checksum" -}}
{{ print (include "ottla.podMetadata" (list . "broker")) (include "ottla.broker.podSpec" .) | sha256sum }}
{{- end -}}
