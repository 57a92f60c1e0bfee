{{/* Checks against the live objects. `lookup` finds none for `helm template`, and a rollback renders nothing, so
admission.yaml has the API server check too. See docs/decisions/deployment.md. */}}

{{- define "ottla.checkName" -}}
{{- $name := include "ottla.name" . }}
{{- $selector := include "ottla.selector" (list . "broker") | fromYaml }}
{{- if .Release.IsUpgrade }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- if and (ne .metadata.name $name) (deepEqual .spec.selector.matchLabels $selector) }}
{{- fail (printf "the brokers are named %s, and %s would replace them with a new, empty cluster: set fullnameOverride=%s" .metadata.name $name .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "ottla.persistence" -}}
persistence.size={{ .Values.persistence.size }},persistence.storageClass={{ .Values.persistence.storageClass }}
{{- end -}}

{{/* Such an upgrade would fail or stall after it has changed the ConfigMap, which a restarted container reads. */}}
{{- define "ottla.checkFixedValues" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ottla.name" .) }}
{{- $persistence := dig "metadata" "annotations" "ottla/persistence" "" $live }}
{{- if and $persistence (ne $persistence (include "ottla.persistence" .)) }}
{{- fail (printf "Kubernetes cannot change the volumes of a StatefulSet: set %s again. To grow a volume, edit its claim" $persistence) }}
{{- end }}
{{- $before := dig "metadata" "annotations" "ottla/protocol" "" $live }}
{{- $after := include "ottla.protocol" . }}
{{- if and $before (ne $before $after) (gt (dig "spec" "replicas" 0 $live | int) 1) (not .Values.upgrade.force) }}
{{- fail (printf "auth.enabled and tls.existingSecret change the protocol from %s to %s, so a restarted broker could not connect to the others. To change it, with downtime, add %s and then delete all broker pods at once" $before $after (include "ottla.forceOption" .)) }}
{{- end }}
{{- end -}}

{{- define "ottla.checkControllers" -}}
{{- $name := include "ottla.name" . }}
{{- if gt (int .Values.controllers) (int .Values.replicas) }}
{{- fail (printf "controllers is %v, but replicas is only %v: keep a broker for each controller, or set controllers=1 for a new cluster of fewer than three brokers" .Values.controllers .Values.replicas) }}
{{- end }}
{{- /* New pods with a longer list of voters could form a second cluster among themselves. */}}
{{- $previous := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) }}
{{- $installed := dig "metadata" "annotations" "ottla/controllers" "" $previous }}
{{- if and $installed (ne $installed (toString .Values.controllers)) }}
{{- fail (printf "controllers is %v, but the cluster was installed with %s, which cannot change: set it back" .Values.controllers $installed) }}
{{- end }}
{{- end -}}

{{/* The start of a command line for `ottla`. */}}
{{- define "ottla.exec" -}}
kubectl -n {{ .Release.Namespace }} exec {{ include "ottla.name" . }}-0 -c broker -- ottla
{{- end -}}

{{/* The commands before a scale-down: (list $ "IDS" "REPLICAS-GENERATION"). The generation limits it to one use. */}}
{{- define "ottla.decommission" -}}
{{- $root := first . -}}
{{ include "ottla.exec" $root }} cluster decommission {{ index . 1 }} --execute && kubectl -n {{ $root.Release.Namespace }} annotate statefulset {{ include "ottla.name" $root }} --overwrite ottla/scale-down={{ last . }}
{{- end -}}

{{- define "ottla.checkReplicas" -}}
{{- $name := include "ottla.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $before := dig "spec" "replicas" 0 $live | int }}
{{- if lt $replicas $before }}
{{- $confirmation := printf "%d-%d" $replicas (int $live.metadata.generation) }}
{{- if ne (dig "metadata" "annotations" "ottla/scale-down" "" $live) $confirmation }}
{{- $ids := untilStep $replicas $before 1 }}
{{- $unregister := "" }}
{{- range $ids }}{{ $unregister = printf "%s\n  %s cluster unregister %d" $unregister (include "ottla.exec" $) . }}{{ end }}
{{- fail (printf "replicas is lowered from %d to %d, but the brokers that would stop may still hold replicas. Move those away, and record that:\n\n  %s\n\nThen repeat this upgrade. When the pods are gone, run:\n%s" $before $replicas (include "ottla.decommission" (list . (join " " $ids) $confirmation)) $unregister) }}
{{- end }}
{{- end }}
{{- $claim := printf "data-%s-%d" $name $replicas }}
{{- if and (eq $before 0) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim) }}
{{- fail (printf "replicas is %d, but the volume claim %s of an earlier broker may hold replicas: raise replicas to the earlier number, or delete the claims of the brokers that were decommissioned" $replicas $claim) }}
{{- end }}
{{- end -}}

{{/* The pods that are down, if this revision would stop a ready one meanwhile. The StatefulSet controller replaces pods
from the highest ordinal down, and waits only for those that it has passed. */}}
{{- define "ottla.blockingPods" -}}
{{- $name := include "ottla.name" . }}
{{- $checksum := include "ottla.broker.checksum" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $down := list }}
{{- $blocking := list }}
{{- range until (min .Values.replicas (dig "spec" "replicas" 0 $live) | int) }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp)) }}
{{- end }}
{{- if not $isReady }}
{{- $down = append $down (printf "%s-%d" $name .) }}
{{- else if ne (dig "metadata" "annotations" "checksum/pod" "" $pod) $checksum }}
{{- $blocking = $down }}
{{- end }}
{{- end }}
{{- join " " $blocking }}
{{- end -}}

{{- define "ottla.checkRollout" -}}
{{- $upgrade := .Values.upgrade }}
{{- if and $upgrade.wait (not $upgrade.admissionPolicy) }}
{{- fail "upgrade.wait needs upgrade.admissionPolicy, because nothing else pauses a rollout: enable it, or remove upgrade.wait" }}
{{- end }}
{{- /* Helm creates the policy after it has changed the StatefulSet, which is too late for this rollout. */}}
{{- $waits := and $upgrade.wait (lookup "admissionregistration.k8s.io/v1" "ValidatingAdmissionPolicyBinding" "" (printf "%s.%s.rollout" (include "ottla.name" .) .Release.Namespace)) }}
{{- with and (not $upgrade.force) (not $waits) (include "ottla.blockingPods" .) }}
{{- fail (printf "%s %s not ready, and this upgrade would stop a ready broker too, which can cost the quorum. Repeat it when all brokers are ready. If that takes the new values, set upgrade.wait to true: the ready brokers then keep running. To restart them anyway, add %s" (replace " " ", " .) (contains " " . | ternary "are" "is") (include "ottla.forceOption" $)) }}
{{- end }}
{{- end -}}
