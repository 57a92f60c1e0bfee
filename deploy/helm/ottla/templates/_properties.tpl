{{/* The settings of each component. files/start.sh adds those that depend on the pod or on a secret. */}}

{{- define "ottla.security.properties" -}}
security.protocol={{ include "ottla.protocol" . }}
{{- if .Values.auth.enabled }}
sasl.mechanism=SCRAM-SHA-512
{{- end }}
{{- if .Values.tls.existingSecret }}
ssl.truststore.type=PEM
ssl.truststore.location=/etc/ottla-tls/ca.crt
{{- end }}
{{- end -}}

{{/* The connection file without a login. */}}
{{- define "ottla.client.properties" -}}
bootstrap.servers={{ include "ottla.host" (list . "-headless") }}:9092
{{ include "ottla.security.properties" . }}
{{- range $component, $service := dict "connect" (list "connect" 8083) "registry" (list "schema.registry" 8081) }}
{{- if (get $.Values $component).enabled }}
{{ first $service }}.url={{ include "ottla.scheme" (list $ $component) }}://{{ include "ottla.host" (list $ (print "-" $component)) }}:{{ last $service }}
{{- if include "ottla.tlsSecret" (list $ $component) }}
{{ first $service }}.ssl.truststore.location={{ include "ottla.caFile" (list $ $component) }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The connection file of the brokers' pods. They read it from the ConfigMap, so it names a new service at once. */}}
{{- define "ottla.admin.properties" -}}
{{ include "ottla.client.properties" . }}
{{- if .Values.auth.enabled }}
sasl.username=admin
sasl.password=${env:ADMIN_PASSWORD}
{{- end }}
{{- range $component, $prefix := dict "connect" "connect" "registry" "schema.registry" }}
{{- if and (get $.Values $component).enabled (not (get $.Values $component).insecure) }}
{{ $prefix }}.basic.auth.user.info=admin:${env:ADMIN_PASSWORD}
{{- end }}
{{- end }}
{{- end -}}

{{/* The names of Connect's group and topics. */}}
{{- define "ottla.connect.names" -}}
{{- $names := dict "group.id" "connect" "config.storage.topic" "connect-configs" "offset.storage.topic" "connect-offsets" "status.storage.topic" "connect-status" -}}
{{- range $key, $default := $names }}
{{ $key }}: {{ get $.Values.connect.config $key | default $default | quote }}
{{- end }}
{{- end -}}

{{/* The input of files/acls.py. It does not depend on `enabled`, so that enabling a service restarts no broker. */}}
{{- define "ottla.acls" -}}
{{- $schemas := get .Values.registry.config "kafkastore.topic" | default "_schemas" -}}
{{- $onTopic := "READ,WRITE,CREATE,DESCRIBE_CONFIGS" -}}
registry {{ $onTopic }} TOPIC {{ $schemas }}
registry WRITE TRANSACTIONAL_ID ottla-registry-{{ $schemas }}
{{- range $key, $name := include "ottla.connect.names" . | fromYaml }}
connect {{ eq $key "group.id" | ternary "READ GROUP" (print $onTopic " TOPIC") }} {{ $name }}
{{- end }}
{{- end -}}

{{- define "ottla.broker.properties" -}}
{{- $protocol := include "ottla.protocol" . -}}
{{- $replicas := min 3 .Values.replicas -}}
{{- $voters := list -}}
{{- range until (int .Values.controllers) -}}
{{- $voters = append $voters (printf "%d@%s-%d.%s:9093" . (include "ottla.name" $) . (include "ottla.host" (list $ "-headless"))) -}}
{{- end -}}
log.dirs=/var/lib/kafka/data
controller.quorum.voters={{ join "," $voters }}
controller.listener.names=CONTROLLER
inter.broker.listener.name=INTERNAL
listener.security.protocol.map=CLIENT:{{ $protocol }},INTERNAL:{{ $protocol }},CONTROLLER:{{ $protocol }},EXTERNAL:{{ $protocol }}
default.replication.factor={{ $replicas }}
min.insync.replicas={{ max 1 (sub $replicas 1) }}
offsets.topic.replication.factor={{ $replicas }}
transaction.state.log.replication.factor={{ $replicas }}
transaction.state.log.min.isr={{ max 1 (sub $replicas 1) }}
share.coordinator.state.topic.replication.factor={{ $replicas }}
share.coordinator.state.topic.min.isr={{ max 1 (sub $replicas 1) }}
{{- if .Values.auth.enabled }}
sasl.enabled.mechanisms=SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
sasl.mechanism.controller.protocol=SCRAM-SHA-512
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users={{ without (list "User:admin" "User:node" (get .Values.config "super.users")) "" | join ";" }}
{{- end }}
{{- if .Values.tls.existingSecret }}
ssl.keystore.location=/etc/ottla-tls
ssl.truststore.location=/etc/ottla-tls/ca.crt
{{- end }}
{{- with .Values.bucket.url }}
{{- if regexMatch "://[^/]*:[^/]*@|\\?" . }}
{{- fail "bucket.url must have no credentials and no query: use bucket.existingSecret" }}
{{- end }}
remote.log.storage.system.enable=true
ottla.remote.storage.url={{ . }}
{{- end }}
{{- include "ottla.properties" (ternary (omit .Values.config "super.users") .Values.config .Values.auth.enabled) }}
{{- end -}}

{{/* The HTTP port of a service: (list $ "component"). */}}
{{- define "ottla.port.properties" -}}
ottla.allowed.hosts={{ include "ottla.hosts" . }}
{{- if include "ottla.tlsSecret" . }}
listeners.https.ssl.keystore.location=/etc/ottla-https
listeners.https.ssl.truststore.location=/etc/ottla-https/ca.crt
{{- end }}
{{- end -}}

{{/* With SASL and no other login, a service logs in the cluster's users: authentication.method is then CLUSTER. */}}
{{- define "ottla.login.properties" -}}
{{- if (get (first .).Values (last .)).insecure }}
ottla.insecure=true
authentication.method=NONE
{{- else if not (first .).Values.auth.enabled }}
ottla.password.file=/run/ottla/passwords
{{- end }}
{{- end -}}

{{- define "ottla.registry.properties" -}}
{{ include "ottla.port.properties" (list . "registry") }}
{{- include "ottla.login.properties" (list . "registry") }}
{{- include "ottla.properties" .Values.registry.config }}
{{- end -}}

{{- define "ottla.connect.properties" -}}
{{ include "ottla.port.properties" (list . "connect") }}
{{- include "ottla.login.properties" (list . "connect") }}
{{- $names := include "ottla.connect.names" . | fromYaml }}
{{- range list "config" "offset" "status" }}
{{ . }}.storage.replication.factor={{ min 3 $.Values.replicas }}
{{- end }}
{{- /* With a SASL protocol here, the worker would accept a connector that has no login. */}}
{{- range $line := include "ottla.security.properties" . | splitList "\n" }}
{{- if or (not $.Values.auth.enabled) (hasPrefix "ssl." $line) }}
producer.{{ $line }}
consumer.{{ $line }}
{{- end }}
{{- end }}
{{- if regexMatch "(^|,)\\s*env\\s*(,|$)" (get .Values.connect.config "config.providers" | toString) }}
{{- $variables := list }}
{{- range .Values.connect.extraEnv }}{{ $variables = append $variables .name }}{{ end }}
config.providers.env.param.allowlist.pattern={{ join "|" $variables }}
{{- end }}
{{- include "ottla.properties" (merge $names .Values.connect.config) }}
{{- end -}}

{{- define "ottla.console.properties" -}}
{{ include "ottla.port.properties" (list . "console") }}
{{- if .Values.console.insecure }}
ottla.insecure=true
{{- end }}
{{- if not .Values.auth.enabled }}
ottla.password.file=/run/ottla/passwords
{{- end }}
{{- with .Values.console.publicUrl }}
public.url={{ . }}
{{- end }}
{{- include "ottla.properties" .Values.console.config }}
{{- end -}}
