apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ottla.name" . }}
  labels: {{- include "ottla.labels" (list . "broker") | nindent 4 }}
data:
  {{- range list "client" "broker" "registry" "connect" "console" }}
  {{- if dig . "enabled" true $.Values.AsMap }}
  {{ . }}.properties: |
    {{- include (printf "ottla.%s.properties" .) $ | nindent 4 }}
  {{- end }}
  {{- end }}
  {{- range list "start.sh" "zone.py" }}
  {{ . }}: |
    {{- $.Files.Get (print "files/" .) | trim | nindent 4 }}
  {{- end }}
{{- if not .Values.auth.existingSecret }}
{{- $existing := dig "data" dict (lookup "v1" "Secret" .Release.Namespace (include "ottla.secret" .)) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "ottla.secret" . }}
  labels: {{- include "ottla.labels" (list . "broker") | nindent 4 }}
data:
  {{- range list "admin-password" "node-password" }}
  {{ . }}: {{ get $existing . | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
{{- end }}
