{{- $external := .Values.external }}
{{- if $external.enabled }}
{{- if not (or $external.insecure (and .Values.auth.enabled .Values.tls.existingSecret)) }}
{{- fail "external.enabled needs auth.enabled and tls.existingSecret: set them, or set external.insecure=true" }}
{{- end }}
{{- if and (eq $external.type "LoadBalancer") (not $external.domain) (lt (len $external.hosts) (int .Values.replicas)) }}
{{- fail "each broker must advertise the address of its load balancer: set external.domain, or one entry per broker in external.hosts" }}
{{- end }}
{{- if and (eq $external.type "NodePort") $external.loadBalancerSourceRanges }}
{{- fail "external.loadBalancerSourceRanges does not restrict node ports: remove it and use a firewall, or set external.type=LoadBalancer" }}
{{- end }}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" (include "ottla.name" $) . }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-external
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" (list $ "external") | nindent 4 }}
  {{- $dns := dict }}
  {{- if and $external.domain (ge . (len $external.hosts)) }}
  {{- $dns = dict "external-dns.alpha.kubernetes.io/hostname" (printf "%s.%s" $pod $external.domain) }}
  {{- end }}
  {{- with merge dict $external.annotations $dns }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $external.type }}
  # A broker that is catching up on one partition may lead others.
  publishNotReadyAddresses: true
  {{- if and (eq $external.type "LoadBalancer") $external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml $external.loadBalancerSourceRanges | nindent 4 }}
  {{- end }}
  selector:
    {{- include "ottla.selector" (list $ "broker") | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - name: external
      port: {{ $external.port }}
      targetPort: external
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort . }}
      {{- end }}
{{- end }}
{{- end }}
