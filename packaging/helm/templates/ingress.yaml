{{- with .Values.ingress }}
{{- if .enabled }}
{{- $name := include "ipfs-cluster.name" $ }}
{{- $ports := dict }}
{{- range .sites }}
{{- $_ := set $ports . "gateway" }}
{{- end }}
{{- range $port, $host := .hosts }}
{{- if hasKey $ports $host }}
{{- fail (printf "the ingress has the host %s twice" $host) }}
{{- else if $host }}
{{- $_ := set $ports $host $port }}
{{- end }}
{{- end }}
{{- if not $ports }}
{{- fail "set a host name in ingress.hosts or ingress.sites" }}
{{- end }}
{{- if and (has "gateway" (values $ports)) (not $.Values.gateway) }}
{{- fail "ingress.hosts.gateway and ingress.sites require gateway: true" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  labels: {{- include "ipfs-cluster.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations: {{- include "ipfs-cluster.strings" . | nindent 4 }}
  {{- end }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - secretName: {{ quote .tlsSecret }}
      hosts: {{- keys $ports | sortAlpha | toYaml | nindent 8 }}
  rules:
    {{- range $host, $port := $ports }}
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ $name }}, port: {name: {{ $port }}}}
    {{- end }}
{{- end }}
{{- end }}
