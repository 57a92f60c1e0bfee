{{/* The prefix of all names. It leaves room for the suffixes of components, pods and revisions. */}}
{{- define "ottla.name" -}}
{{- $default := ternary .Release.Name (printf "%s-ottla" .Release.Name) (contains "ottla" .Release.Name) -}}
{{- $name := .Values.fullnameOverride | default $default | trunc 42 | trimSuffix "-" -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" $name) -}}
{{- fail (printf "%s cannot name a service: use a release name or fullnameOverride that starts with a letter, and has only a-z, 0-9 and hyphens" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The DNS name of a service: (list $ "-suffix"). */}}
{{- define "ottla.host" -}}
{{- $root := first . -}}
{{ include "ottla.name" $root }}{{ last . }}.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
{{- end -}}

{{/* These take (list $ "component"). */}}
{{- define "ottla.selector" -}}
app.kubernetes.io/name: ottla
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{- define "ottla.labels" -}}
{{- $root := first . -}}
{{ include "ottla.selector" . }}
app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end -}}

{{- define "ottla.secret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" (include "ottla.name" .)) }}
{{- end -}}

{{- define "ottla.protocol" -}}
{{ if .Values.auth.enabled }}SASL_{{ end }}{{ if .Values.tls.existingSecret }}SSL{{ else }}PLAINTEXT{{ end }}
{{- end -}}

{{- define "ottla.scheme" -}}
http{{ if .Values.tls.existingSecret }}s{{ end }}
{{- end -}}

{{- define "ottla.rackSource" -}}
{{- $isCopied := and (semverCompare ">=1.35.0-0" .Capabilities.KubeVersion.Version) (eq .Values.rack.label "topology.kubernetes.io/zone") -}}
{{ eq .Values.rack.source "auto" | ternary (ternary "podLabel" "node" $isCopied) .Values.rack.source }}
{{- end -}}

{{/* "true" if other pods may reach the console. */}}
{{- define "ottla.consoleIsExposed" -}}
{{ if or .Values.tls.existingSecret .Values.console.publicUrl .Values.console.insecure }}true{{ end }}
{{- end -}}

{{/* A map as the lines of a properties file. YAML's numbers are floats, which would be printed as 1e+06. */}}
{{- define "ottla.properties" -}}
{{- range $key, $value := . }}
{{- if and (kindIs "float64" $value) (ge (float64 (trimPrefix "-" (toString $value))) 9007199254740992.0) }}
{{- fail (printf "Helm rounds a number as large as that of %s: put it in quotation marks" $key) }}
{{- end }}
{{- $isSecret := regexMatch "(password|secret|jaas\\.config|user\\.info|keystore\\.key|secret\\.key)$" $key }}
{{- $hasNoSecret := and (hasSuffix "jaas.config" $key) (not (regexMatch "(?i)password|secret|user_" (toString $value))) }}
{{- if and $isSecret $value (not $hasNoSecret) (not (contains "${" (toString $value))) }}
{{- fail (printf "%s would be readable in a ConfigMap: write ${env:NAME}, set config.providers=env, and take NAME from a secret in extraEnv" $key) }}
{{- end }}
{{ $key }}={{ kindIs "string" $value | ternary (toString $value) (toJson $value) | replace "\\" "\\\\" | replace "\n" "\\n" }}
{{- end }}
{{- end -}}

{{- define "ottla.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
{{- end -}}

{{/* The metadata of a pod, which restarts when its settings change: (list $ "component"). */}}
{{- define "ottla.podMetadata" -}}
{{- $root := first . -}}
labels:
  {{- include "ottla.labels" . | nindent 2 }}
  {{- with $root.Values.podLabels }}{{ toYaml . | nindent 2 }}{{ end }}
annotations:
  checksum/config: {{ print (include (printf "ottla.%s.properties" (last .)) $root) (include "ottla.client.properties" $root) ($root.Files.Get "files/start.sh") | sha256sum }}
  {{- with $root.Values.podAnnotations }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end -}}

{{- define "ottla.podSpec" -}}
automountServiceAccountToken: false
enableServiceLinks: false {{- /* their variables, such as OTTLA_PORT, would count as settings */}}
terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "ottla.env" -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
- name: OTTLA_CLIENT_CONFIG
  value: /run/ottla/client.properties
- name: ADMIN_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ include "ottla.secret" . }}, key: admin-password}}
{{- end -}}

{{- define "ottla.volumeMounts" -}}
- {name: config, mountPath: /etc/ottla, readOnly: true}
- {name: run, mountPath: /run/ottla}
- {name: tmp, mountPath: /tmp}
{{- if .Values.tls.existingSecret }}
- {name: tls, mountPath: /etc/ottla-tls, readOnly: true}
{{- end }}
{{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end -}}

{{- define "ottla.volumes" -}}
- name: config
  configMap: {name: {{ include "ottla.name" . }}}
- name: run
  emptyDir: {medium: Memory, sizeLimit: 8Mi}
- name: tmp
  emptyDir: {}
{{- with .Values.tls.existingSecret }}
- name: tls
  secret: {secretName: {{ . }}, defaultMode: 288} {{- /* 0440 */}}
{{- end }}
{{- with .Values.extraVolumes }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end -}}
