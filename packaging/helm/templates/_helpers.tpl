{{/* The names of templates have a prefix, because a parent chart shares them. */}}
{{- define "ipfs-cluster.name" -}}
{{ contains .Chart.Name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) | trunc 50 | trimSuffix "-" }}
{{- end }}

{{- define "ipfs-cluster.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "ipfs-cluster.labels" -}}
{{ include "ipfs-cluster.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "ipfs-cluster.secret" -}}
{{ .Values.existingSecret | default (include "ipfs-cluster.name" .) }}
{{- end }}

{{/* Map with strings as values. Helm reads numbers as floats, which `toString` would print as 5e+11. */}}
{{- define "ipfs-cluster.strings" -}}
{{ $strings := dict -}}
{{ range $key, $value := . -}}
{{ $_ := set $strings $key (kindIs "string" $value | ternary $value (toJson $value)) -}}
{{ end -}}
{{ toYaml $strings }}
{{- end }}

{{/* 90 % of the volume in bytes. */}}
{{- define "ipfs-cluster.storageBytes" -}}
{{ $size := .Values.storage.size -}}
{{ mul (trimSuffix "Gi" $size | trimSuffix "Ti") (hasSuffix "Ti" $size | ternary 1024 1) 966367641 }}
{{- end }}

{{/* Size in the template for new volumes. Kubernetes refuses to change it. */}}
{{- define "ipfs-cluster.initialSize" -}}
{{ $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ipfs-cluster.name" .) -}}
{{ $claim := dig "spec" "volumeClaimTemplates" (list dict) $running | first -}}
{{ dig "spec" "resources" "requests" "storage" (.Values.storage.initialSize | default .Values.storage.size) $claim }}
{{- end }}
