{{/* The chart's name, which a parent chart replaces with its alias. */}}
{{- define "ottla.chart" -}}
{{ .Chart.Name | lower | replace "_" "-" }}
{{- end -}}

{{/* The option that sets `upgrade.force`. A parent chart ignores it without this chart's name. */}}
{{- define "ottla.forceOption" -}}
--set {{ if contains "/charts/" .Template.BasePath }}{{ .Chart.Name }}.{{ end }}upgrade.force=true
{{- end -}}

{{/* The prefix of all names. It leaves room for the suffixes of components, pods and revisions. Long names
often differ only at their end, so a hash replaces that part. */}}
{{- define "ottla.name" -}}
{{- $chart := include "ottla.chart" . -}}
{{- $default := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) -}}
{{- $name := .Values.fullnameOverride | default $default | trimSuffix "-" -}}
{{- if gt (len $name) 42 -}}
{{- $name = printf "%s-%s" (trunc 35 $name | trimSuffix "-") (sha256sum $name | trunc 6) -}}
{{- end -}}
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
app.kubernetes.io/name: {{ include "ottla.chart" (first .) }}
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

{{/* The secret with a service's certificate, if the values name one. This and the next six take (list $ "component"). */}}
{{- define "ottla.givenTlsSecret" -}}
{{ (get (first .).Values (last .)).tlsSecret | default (first .).Values.tls.existingSecret }}
{{- end -}}

{{/* "true" if the chart generates the certificate, because a service would receive passwords without one. */}}
{{- define "ottla.generatesTls" -}}
{{- $own := get (first .).Values (last .) -}}
{{ if and $own.enabled (ne (last .) "console") (not $own.insecure) (not (include "ottla.givenTlsSecret" .)) }}true{{ end }}
{{- end -}}

{{- define "ottla.tlsSecret" -}}
{{ if include "ottla.generatesTls" . }}{{ include "ottla.name" (first .) }}-{{ last . }}-tls{{ else }}{{ include "ottla.givenTlsSecret" . }}{{ end }}
{{- end -}}

{{- define "ottla.scheme" -}}
http{{ if include "ottla.tlsSecret" . }}s{{ end }}
{{- end -}}

{{/* Where all pods find the CA of the registry or of Connect. */}}
{{- define "ottla.caFile" -}}
{{- if include "ottla.generatesTls" . }}/etc/ottla/{{ last . }}-ca.crt
{{- else if (get (first .).Values (last .)).tlsSecret }}/etc/ottla-{{ last . }}-ca/ca.crt
{{- else }}/etc/ottla-tls/ca.crt
{{- end }}
{{- end -}}

{{/* The DNS names of a service, separated by commas. */}}
{{- define "ottla.hosts" -}}
{{- $root := first . -}}
{{- $short := printf "%s-%s" (include "ottla.name" $root) (last .) -}}
{{- $namespaced := printf "%s.%s" $short $root.Release.Namespace -}}
{{ $short }},{{ $namespaced }},{{ $namespaced }}.svc,{{ $namespaced }}.svc.{{ $root.Values.clusterDomain }}
{{- end -}}

{{/* Connectors can use their pod's cloud role, so Connect never shares an account that reaches the brokers' bucket. */}}
{{- define "ottla.serviceAccount" -}}
{{- $values := (first .).Values -}}
{{- $isShared := and (eq (last .) "connect") (not $values.connect.serviceAccount.annotations) (not $values.bucket.url) -}}
{{ include "ottla.name" (first .) }}{{ if not $isShared }}-{{ last . }}{{ end }}
{{- end -}}

{{- define "ottla.rackSource" -}}
{{- $isCopied := and (semverCompare ">=1.35.0-0" .Capabilities.KubeVersion.Version) (eq .Values.rack.label "topology.kubernetes.io/zone") -}}
{{ eq .Values.rack.source "auto" | ternary (ternary "podLabel" "node" $isCopied) .Values.rack.source }}
{{- end -}}

{{/* "true" if other pods may reach the console. */}}
{{- define "ottla.consoleIsExposed" -}}
{{ if or (include "ottla.tlsSecret" (list . "console")) .Values.console.publicUrl .Values.console.insecure }}true{{ end }}
{{- end -}}

{{/* A map as the lines of a properties file. YAML's numbers are floats, which would be printed as 1e+06. */}}
{{- define "ottla.properties" -}}
{{- range $key, $value := . }}
{{- $key = trim $key }}
{{- if and (kindIs "float64" $value) (ge (float64 (trimPrefix "-" (toString $value))) 9007199254740992.0) }}
{{- fail (printf "Helm rounds a number as large as that of %s: put it in quotation marks" $key) }}
{{- end }}
{{- $literal := regexReplaceAll "\\$\\{[\\w.-]+:[^}]+\\}" (toString $value) "" | trim }}
{{- $hasSecret := regexMatch "(?i)://[^/\\s@]*:[^/\\s@]+@|(password|secret|token|[?&]sig)=[^&;\\s]" $literal }}
{{- if hasSuffix "jaas.config" $key }}
{{- $hasSecret = regexMatch "(?i)(password|secret|token|user_[^\\s=]*)\"?\\s*=\\s*(\"[^\"]|'[^']|[^\"'\\s;])" $literal }}
{{- else if hasSuffix "user.info" $key }}
{{- $hasSecret = regexMatch ":." $literal }}
{{- else if regexMatch "(?i)(password|passphrase|secret|token|\\.key|key\\.pem|certificates|certificate\\.chain)$" $key }}
{{- $hasSecret = ne $literal "" }}
{{- end }}
{{- if $hasSecret }}
{{- fail (printf "%s would be readable in a ConfigMap: take it from a secret in extraEnv, and write ${env:NAME}, with config.providers=env and config.providers.env.param.allowlist.pattern=NAME" $key) }}
{{- end }}
{{ $key }}={{ kindIs "string" $value | ternary (toString $value) (toJson $value) | replace "\\" "\\\\" | replace "\n" "\\n" }}
{{- end }}
{{- end -}}

{{- define "ottla.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
{{- end -}}

{{/* What a pod reads at startup besides its settings. Enabling a service must not restart the brokers. */}}
{{- define "ottla.startupFiles" -}}
{{- $root := first . -}}
{{ $root.Files.Get "files/start.sh" }}
{{- if eq (last .) "broker" }}
{{ $root.Files.Get "files/acls.py" }}{{ include "ottla.acls" $root }}
{{- else }}
{{ include "ottla.client.properties" $root }}
{{- end }}
{{- end -}}

{{/* The metadata of a pod, which restarts when its settings change: (list $ "component"). */}}
{{- define "ottla.podMetadata" -}}
{{- $root := first . -}}
labels:
  {{- include "ottla.labels" . | nindent 2 }}
  {{- with $root.Values.podLabels }}{{ toYaml . | nindent 2 }}{{ end }}
annotations:
  checksum/config: {{ print (include (printf "ottla.%s.properties" (last .)) $root) (include "ottla.startupFiles" .) | sha256sum }}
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
{{- end -}}

{{/* A variable with a password: (list $ "NAME" "key"). */}}
{{- define "ottla.password" -}}
- name: {{ index . 1 }}
  valueFrom: {secretKeyRef: {name: {{ include "ottla.secret" (first .) }}, key: {{ last . }}-password}}
{{- end -}}

{{/* These take (list $ "component"). A pod gets only the private key that it serves with. */}}
{{- define "ottla.secretVolumes" -}}
{{- $root := first . -}}
{{- $isBroker := eq (last .) "broker" -}}
{{- with $root.Values.tls.existingSecret }}
tls: {secretName: {{ . }}{{ if not $isBroker }}, items: [{key: ca.crt, path: ca.crt}]{{ end }}}
{{- end }}
{{- with and (not $isBroker) (include "ottla.tlsSecret" .) }}
https: {secretName: {{ . }}}
{{- end }}
{{- range $service := list "registry" "connect" }}
{{- with and (get $root.Values $service).enabled (get $root.Values $service).tlsSecret }}
{{ $service }}-ca: {secretName: {{ . }}, items: [{key: ca.crt, path: ca.crt}], optional: true}
{{- end }}
{{- end }}
{{- end -}}

{{- define "ottla.volumeMounts" -}}
- {name: config, mountPath: /etc/ottla, readOnly: true}
- {name: run, mountPath: /run/ottla}
- {name: tmp, mountPath: /tmp}
{{- range $name, $_ := include "ottla.secretVolumes" . | fromYaml }}
- {name: {{ $name }}, mountPath: /etc/ottla-{{ $name }}, readOnly: true}
{{- end }}
{{- with (get (first .).Values (last .) | default (first .).Values).extraVolumeMounts }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end -}}

{{- define "ottla.volumes" -}}
- name: config
  configMap: {name: {{ include "ottla.name" (first .) }}}
- name: run
  emptyDir: {medium: Memory, sizeLimit: 8Mi}
- name: tmp
  emptyDir: {}
{{- range $name, $secret := include "ottla.secretVolumes" . | fromYaml }}
- name: {{ $name }}
  secret: {{ set $secret "defaultMode" 288 | toJson }} {{- /* 0440 */}}
{{- end }}
{{- with (get (first .).Values (last .) | default (first .).Values).extraVolumes }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end -}}
