apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "ipfs-cluster.name" . }}
  labels: {{- include "ipfs-cluster.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "ipfs-cluster.selector" . | nindent 6 }}
