{{- $name := include "ipfs-cluster.name" . }}
# APIs, through any peer that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "ipfs-cluster.labels" . | nindent 4 }}
spec:
  selector: {{- include "ipfs-cluster.selector" . | nindent 4 }}
  ports:
    - {name: api, port: 9094, targetPort: api}
    - {name: pinning, port: 9097, targetPort: pinning}
    {{- if .Values.gateway }}
    - {name: gateway, port: 8080, targetPort: gateway}
    {{- end }}
---
# Names of the peers, also while they start.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels:
    {{- include "ipfs-cluster.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "ipfs-cluster.selector" . | nindent 4 }}
  ports:
    - {name: cluster, port: 9096, targetPort: cluster}
    - {name: metrics, port: 8888, targetPort: metrics}
