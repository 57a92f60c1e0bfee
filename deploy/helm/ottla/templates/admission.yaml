{{- /* These checks run in the API server, so they also cover a rollout in flight, a rollback, Argo CD and kubectl. */}}
{{- if .Values.upgrade.admissionPolicy }}
{{- $name := include "ottla.name" . }}
{{- $prefix := printf "%s.%s" $name .Release.Namespace }}
{{- $labels := include "ottla.labels" (list . "broker") }}
{{- $namespace := dict "matchLabels" (dict "kubernetes.io/metadata.name" .Release.Namespace) | toJson }}
{{- /* An API server stops watching a kind of parameter for good when its last binding is deleted (kubernetes issue
130887), so this policy and its binding outlast the release. They have no effect without the StatefulSet. */}}
{{- $keep := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" | toJson }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $prefix }}.rollout
  labels: {{- $labels | nindent 4 }}
  annotations: {{ $keep }}
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  matchConstraints:
    namespaceSelector: {{ $namespace }}
    objectSelector:
      matchLabels: {{- include "ottla.selector" (list . "broker") | nindent 8 }}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
  variables:
    - name: isGuarded
      expression: >-
        params.metadata.?annotations[?'ottla/guard-rollout'].orValue('') == 'true'
        && !has(params.metadata.deletionTimestamp)
        && oldObject.metadata.?ownerReferences.orValue([]).exists(owner, owner.uid == params.metadata.uid)
        && int(oldObject.metadata.name.substring({{ add1 (len $name) }})) < params.spec.replicas
    - name: isReady
      expression: >-
        !has(oldObject.metadata.deletionTimestamp)
        && oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
    # The controller has another user name in some clusters, so every deletion of an outdated pod counts.
    - name: isRollout
      expression: >-
        request.userInfo.username == 'system:serviceaccount:kube-system:statefulset-controller'
        || params.metadata.generation != params.status.?observedGeneration.orValue(0)
        || oldObject.metadata.labels['controller-revision-hash'] != params.status.?updateRevision.orValue('')
    - name: areAllReady
      expression: >-
        params.status.?readyReplicas.orValue(0) == params.spec.replicas
        && params.status.?replicas.orValue(0) == params.spec.replicas
  validations:
    - expression: "!(variables.isGuarded && variables.isReady && variables.isRollout) || variables.areAllReady"
      messageExpression: >-
        oldObject.metadata.name + ' keeps running until all other brokers are ready. Delete a pod that is not ready to
        give it the new revision. To restart the brokers anyway, upgrade with {{ include "ottla.forceOption" $ }}'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $prefix }}.rollout
  labels: {{- $labels | nindent 4 }}
  annotations: {{ $keep }}
spec:
  policyName: {{ $prefix }}.rollout
  paramRef: {name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}, parameterNotFoundAction: Allow}
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $prefix }}.scale-down
  labels: {{- $labels | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector: {{ $namespace }}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ $name }}]
        operations: [UPDATE]
  variables:
    - {name: isScale, expression: "request.kind.kind == 'Scale'"}
    # A stopped cluster still has as many brokers as the chart gave it. A Scale has no annotations.
    - name: before
      expression: >-
        oldObject.spec.?replicas.orValue(0) > 0 ? int(oldObject.spec.replicas)
        : int(oldObject.metadata.?annotations[?'ottla/replicas'].orValue('{{ .Values.replicas }}'))
    - {name: after, expression: "object.spec.?replicas.orValue(0)"}
    # 0 stops the whole cluster, which leaves no partition short of replicas.
    - {name: isLowered, expression: "0 < variables.after && variables.after < variables.before"}
    - {name: confirmation, expression: "string(variables.after) + '-' + string(oldObject.metadata.generation)"}
    - name: ids
      expression: >-
        {{ until (add .Values.replicas 20 | int) | toJson }}
        .filter(n, variables.after <= n && n < variables.before).map(n, string(n)).join(' ')
  validations:
    - expression: "!variables.isLowered || !variables.isScale"
      message: The brokers that would stop may still hold replicas. Lower the chart's value `replicas`, which shows how to decommission them
    - expression: >-
        !variables.isLowered || variables.isScale
        || oldObject.metadata.?annotations[?'ottla/scale-down'].orValue('') == variables.confirmation
      messageExpression: >-
        'The brokers that would stop may still hold replicas. Move those away and record that, then try again:
        {{ include "ottla.decommission" (list . "' + variables.ids + '" "' + variables.confirmation") }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $prefix }}.scale-down
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: {{ $prefix }}.scale-down
  validationActions: [Deny]
{{- end }}
