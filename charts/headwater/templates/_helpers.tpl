{{- define "headwater.labels" -}}
app.kubernetes.io/name: headwater
app.kubernetes.io/instance: {{ toYaml .Release.Name }}
app.kubernetes.io/part-of: headwater
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end }}

{{/* The StreamCluster's name. The default is that of an omitted clusterRef, whatever the release is called. */}}
{{- define "headwater.name" -}}
{{- .Values.fullnameOverride | default "headwater" }}
{{- end }}

{{/* Given (list $ SPEC), the spec of an object that belongs to this chart's cluster unless it names another. */}}
{{- define "headwater.memberSpec" -}}
{{- $spec := last . | default dict | deepCopy }}
{{- with (first .).Values.fullnameOverride }}
{{- $_ := set $spec "clusterRef" ($spec.clusterRef | default (dict "name" .)) }}
{{- end }}
{{- toYaml $spec }}
{{- end }}

{{/* The Secret with the auth file that the nodes load; empty if they load none. */}}
{{- define "headwater.authSecret" -}}
{{- if (.Values.cluster.users).enabled }}
{{- include "headwater.name" . }}-auth-file
{{- else }}
{{- (.Values.cluster.auth).secretName | default "" }}
{{- end }}
{{- end }}

{{- define "headwater.port" -}}
{{- $port := 4222 }}
{{- range ((.Values.cluster.service).spec).ports }}
{{- if and (eq (toString .name) "client") .port }}
{{- $port = .port }}
{{- end }}
{{- end }}
{{- $port }}
{{- end }}

{{/* Not empty if cluster.storage.size is below the 704Mi that the WAL grows to, and that volume holds the WAL. */}}
{{- define "headwater.isVolumeTooSmall" -}}
{{- $size := (.Values.cluster.storage).size | default "10Gi" | toString }}
{{- $unit := regexFind "[A-Za-z]*$" $size }}
{{- $factor := get (dict "" 1 "k" 1e3 "Ki" 1024 "M" 1e6 "Mi" 1048576 "G" 1e9 "Gi" 1073741824) $unit | default 1e12 }}
{{- $hasWal := hasKey (.Values.cluster.storage | default dict) "wal" }}
{{- if and (not $hasWal) (lt (mulf (trimSuffix $unit $size) $factor) (mulf 704 1048576)) }}true{{ end }}
{{- end }}

{{- define "headwater.clientURL" -}}
{{- $scheme := empty .Values.cluster.tls | ternary "nats" "tls" }}
{{- $service := printf "%s://%s.%s.svc:%s" $scheme (include "headwater.name" .) .Release.Namespace (include "headwater.port" .) }}
{{- (.Values.cluster.external).clientURL | default $service }}
{{- end }}

{{/* The StreamCluster's status.websocketURL; empty if the client Service has no WebSocket port. */}}
{{- define "headwater.websocketURL" -}}
{{- $websocket := .Values.cluster.websocket }}
{{- if and (kindIs "map" $websocket) (dig "enabled" true $websocket) }}
{{- $port := $websocket.port | default 8080 }}
{{- $isPublished := true }}
{{- range ((.Values.cluster.service).spec).ports }}
{{- if eq (toString .name) "websocket" }}
{{- $port = .port | default $port }}
{{- $isPublished = and $isPublished (ne (get . "$patch") "delete") }}
{{- end }}
{{- end }}
{{- $hasTLS := and (dig "tls" "enabled" true $websocket) (or ($websocket.tls).secretName .Values.cluster.tls) }}
{{- if $isPublished }}
{{- printf "%s://%s.%s.svc:%v" (empty $hasTLS | ternary "ws" "wss") (include "headwater.name" .) .Release.Namespace $port }}
{{- end }}
{{- end }}
{{- end }}

{{/* The part of a pod spec that the test and the toolbox share. They run under the same ids as the nodes. */}}
{{- define "headwater.clientPod" -}}
{{- $given := ((.Values.cluster.podTemplate).spec).securityContext | default dict }}
{{- $assigned := or (.Capabilities.APIVersions.Has "security.openshift.io/v1") (hasKey $given "$patch") -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- range list "runAsUser" "runAsGroup" "fsGroup" }}
  {{- if or (get $given .) (not $assigned) }}
  {{ . }}: {{ get $given . | default 65532 | int64 }}
  {{- end }}
  {{- end }}
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.cluster.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
