{{- /* Registries and Connect workers forward requests to each other, so each pod needs a name that a certificate can cover. */}}
{{- range $component, $port := dict "registry" 8081 "connect" 8083 "console" 8080 }}
{{- $own := get $.Values $component }}
{{- if $own.enabled }}
{{- $name := printf "%s-%s" (include "ottla.name" $) $component }}
{{- $isExposed := or (ne $component "console") (include "ottla.consoleIsExposed" $) }}
{{- $scheme := include "ottla.scheme" (list $ $component) }}
{{- $account := include "ottla.serviceAccount" (list $ $component) }}
{{- if eq $account $name }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" (list $ $component) | nindent 4 }}
  {{- with ($own.serviceAccount).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" (list $ $component) | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $own.replicas | default 1 }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "ottla.selector" (list $ $component) | nindent 6 }}
  template:
    metadata: {{- include "ottla.podMetadata" (list $ $component) | nindent 6 }}
    spec:
      serviceAccountName: {{ $account }}
      {{- include "ottla.podSpec" $ | nindent 6 }}
      containers:
        - name: {{ $component }}
          {{- include "ottla.image" $ | nindent 10 }}
          command:
            {{- list "tini" "--" "sh" "/etc/ottla/start.sh" $component | toYaml | nindent 12 }}
            {{- if and (eq $component "console") $.Values.auth.enabled }}
            - --login
            {{- end }}
            {{- if not $isExposed }}
            - --host=127.0.0.1
            {{- end }}
          env:
            {{- include "ottla.env" $ | nindent 12 }}
            - {name: OTTLA_CLIENT_CONFIG, value: /run/ottla/client.properties}
            {{- if not $.Values.auth.enabled }}
            {{- /* There is no super user then. This is the login of the HTTP ports. */}}
            {{- include "ottla.password" (list $ "HTTP_PASSWORD" "admin") | nindent 12 }}
            {{- else if ne $component "console" }}
            {{- include "ottla.password" (list $ "SERVICE_PASSWORD" $component) | nindent 12 }}
            {{- end }}
            - {name: DOMAIN, value: {{ include "ottla.host" (list $ (print "-" $component)) }}}
            - {name: SCHEME, value: {{ $scheme }}}
            {{- with $own.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: http, containerPort: {{ $port }}}
          {{- if $isExposed }}
          readinessProbe:
            tcpSocket: {port: http}
            periodSeconds: 2
          {{- end }}
          resources: {{- toYaml $own.resources | nindent 12 }}
          volumeMounts: {{- include "ottla.volumeMounts" (list $ $component) | nindent 12 }}
      volumes: {{- include "ottla.volumes" (list $ $component) | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" (list $ $component) | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "ottla.selector" (list $ $component) | nindent 4 }}
  ports:
    - {name: {{ $scheme }}, port: {{ $port }}, targetPort: http}
{{- end }}
{{- end }}
