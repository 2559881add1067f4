{{- if not .Values.existingSecret }}
{{- $name := include "ipfs-cluster.name" . }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "ipfs-cluster.labels" . | nindent 4 }}
  annotations:
    # The volumes remain, too. A new installation with the same name continues the cluster.
    helm.sh/resource-policy: keep
data:
  cluster-secret: {{ get $old "cluster-secret" | default (randAlphaNum 64 | sha256sum | b64enc) }}
  credentials: {{ get $old "credentials" | default (printf "admin:%s" (randAlphaNum 32) | b64enc) }}
{{- end }}
