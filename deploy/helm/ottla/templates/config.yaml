{{- $name := include "ottla.name" . }}
{{- $labels := include "ottla.labels" (list . "broker") }}
{{- /* The data of the generated secrets, by suffix. Once generated, one stays in the release, whatever the values say. */}}
{{- $secrets := dict }}
{{- range list "auth" "registry-tls" "connect-tls" }}
{{- $live := lookup "v1" "Secret" $.Release.Namespace (print $name "-" .) }}
{{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $live) $.Release.Name }}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/name" "" $live) (include "ottla.chart" $) }}
{{- $_ := set $secrets . $live.data }}
{{- end }}
{{- end }}
{{- end }}
{{- if not (or .Values.auth.existingSecret $secrets.auth) }}
{{- if and (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) (not .Values.upgrade.force) }}
{{- fail (printf "the brokers exist, but the generated secret %s-auth does not. Restarted brokers could not log in to the others with new passwords: restore it with `helm rollback`, or name their secret in auth.existingSecret. To replace the passwords, with downtime, add %s and then delete all pods" $name (include "ottla.forceOption" $)) }}
{{- end }}
{{- $passwords := dict }}
{{- range list "admin" "node" "registry" "connect" }}
{{- $_ := set $passwords (print . "-password") (randAlphaNum 32 | b64enc) }}
{{- end }}
{{- $_ := set $secrets "auth" $passwords }}
{{- end }}
{{- $authorities := dict }}
{{- range list "registry" "connect" }}
{{- if include "ottla.generatesTls" (list $ .) }}
{{- $suffix := print . "-tls" }}
{{- if not (hasKey $secrets $suffix) }}
{{- $hosts := include "ottla.hosts" (list $ .) | splitList "," }}
{{- $ca := genCA (print (first $hosts) "-ca") 3650 }}
{{- $issued := genSignedCert (first $hosts) (list "127.0.0.1") (concat $hosts (list (print "*." (last $hosts)) "localhost")) 3650 $ca }}
{{- $_ := set $secrets $suffix (dict "tls.crt" (b64enc $issued.Cert) "tls.key" (b64enc $issued.Key) "ca.crt" (b64enc $ca.Cert)) }}
{{- end }}
{{- $_ := set $authorities . (index $secrets $suffix "ca.crt" | b64dec) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- $labels | nindent 4 }}
data:
  {{- range list "client" "admin" "broker" "registry" "connect" "console" }}
  {{- if (get $.Values . | default (dict "enabled" true)).enabled }}
  {{ . }}.properties: |
    {{- include (printf "ottla.%s.properties" .) $ | nindent 4 }}
  {{- end }}
  {{- end }}
  {{- range $service, $certificate := $authorities }}
  {{ $service }}-ca.crt: |
    {{- trim $certificate | nindent 4 }}
  {{- end }}
  acls.txt: |
    {{- include "ottla.acls" . | nindent 4 }}
  {{- range list "start.sh" "zone.py" "acls.py" }}
  {{ . }}: |
    {{- $.Files.Get (print "files/" .) | trim | nindent 4 }}
  {{- end }}
{{- range $suffix, $data := $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-{{ $suffix }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- $labels | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
{{- if eq $suffix "auth" }}
# Without Helm's `lookup`, each rendering has new passwords. The API server then rejects them.
immutable: true
{{- end }}
data: {{- toYaml $data | nindent 2 }}
{{- end }}
