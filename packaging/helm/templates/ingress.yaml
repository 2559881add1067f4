{{- with .Values.ingress }}
{{- if .enabled }}
{{- $name := include "ipfs-cluster.name" $ }}
{{- $hosts := dict }}
{{- range $port, $host := .hosts }}
{{- if $host }}
{{- $_ := set $hosts $port $host }}
{{- end }}
{{- end }}
{{- if not $hosts }}
{{- fail "set a host name in ingress.hosts" }}
{{- end }}
{{- if and $hosts.gateway (not $.Values.gateway) }}
{{- fail "ingress.hosts.gateway requires gateway: true" }}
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
      hosts: {{- values $hosts | sortAlpha | toYaml | nindent 8 }}
  rules:
    {{- range $port, $host := $hosts }}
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
