{{- /*
A deleted CRD stays until its objects have lost their finalizers. Helm would adopt it, the new operator would remove the
finalizers, and the CRD would vanish from under the release.
*/}}
{{- if .Values.crds.enabled }}
{{- range list "streams" "consumers" "keyvalues" "objectstores" }}
{{- $name := printf "%s.headwater.dev" . }}
{{- if dig "metadata" "deletionTimestamp" "" (lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" $name) }}
{{- fail (printf "the CRD %s is being deleted, and would disappear after this installation. Remove the finalizers of its objects (kubectl get %s -A), which keeps their data, and wait until the CRD is gone. Then run helm again, and apply your manifests. See docs/runbooks/operator.md." $name $name) }}
{{- end }}
{{- end }}
{{- end }}
