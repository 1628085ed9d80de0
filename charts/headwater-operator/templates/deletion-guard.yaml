{{- define "headwater-operator.guardName" -}}
{{ printf "%s-%s" .Release.Namespace (include "headwater-operator.fullname" .) }}-deletion-of
{{- end }}

{{- define "headwater-operator.guardConditions" -}}
# A namespace or an owner that goes takes its objects with it, and must not wait for anybody.
- name: asked-by-somebody
  expression: >-
    !(request.userInfo.username in [
    'system:serviceaccount:kube-system:namespace-controller',
    'system:serviceaccount:kube-system:generic-garbage-collector',
    'system:kube-controller-manager'])
- name: not-confirmed
  expression: oldObject.metadata.?annotations['headwater.dev/confirm-delete'].orValue('') != oldObject.metadata.name
{{- end }}

{{- if and .Values.deletionGuard.enabled (not .Values.watch.namespace) }}
# Deletions that destroy data, and only those. A guard against mistakes: if it cannot be evaluated, they go on.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "headwater-operator.guardName" . }}-streams
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [headwater.dev]
        apiVersions: [v1alpha1]
        resources: [streams, consumers, keyvalues, objectstores]
        operations: [DELETE]
  matchConditions:
    {{- include "headwater-operator.guardConditions" . | nindent 4 }}
    - name: data-goes-too
      expression: oldObject.spec.?deletionPolicy.orValue('Retain') == 'Delete'
  validations:
    - expression: "false"
      messageExpression: >-
        'with deletionPolicy Delete the ' + (request.kind.kind == 'Consumer' ? 'position goes too' : 'messages go too')
        {{- if eq .Values.deletionGuard.action "Deny" }} + '. To confirm: kubectl annotate ' +
        request.resource.resource + '.headwater.dev ' +
        oldObject.metadata.name + ' headwater.dev/confirm-delete=' + oldObject.metadata.name
        {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "headwater-operator.guardName" . }}-streams
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
spec:
  policyName: {{ include "headwater-operator.guardName" . }}-streams
  validationActions: [{{ .Values.deletionGuard.action }}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "headwater-operator.guardName" . }}-volumes
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    objectSelector:
      matchExpressions:
        - key: headwater.dev/cluster
          operator: Exists
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        resources: [persistentvolumeclaims]
        operations: [DELETE]
  matchConditions:
    {{- include "headwater-operator.guardConditions" . | nindent 4 }}
  validations:
    - expression: "false"
      messageExpression: >-
        'this claim holds one node of StreamCluster ' + oldObject.metadata.labels['headwater.dev/cluster'] +
        ': streams that have their only replica there are lost'
        {{- if eq .Values.deletionGuard.action "Deny" }} + '. To confirm: kubectl annotate pvc ' +
        oldObject.metadata.name + ' headwater.dev/confirm-delete=' + oldObject.metadata.name
        {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "headwater-operator.guardName" . }}-volumes
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
spec:
  policyName: {{ include "headwater-operator.guardName" . }}-volumes
  validationActions: [{{ .Values.deletionGuard.action }}]
{{- end }}
