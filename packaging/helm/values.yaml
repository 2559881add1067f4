# Number of peers. Three peers continue without one of them.
replicas: 3

image:
  repository: ipfs-cluster
  # The default is the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Variables of all peers, as in docs/reference/configuration.md. Example:
#   CLUSTER_REPLICATIONFACTORMIN: 2
#   CLUSTER_EMBEDDED_ROUTING_TYPE: none   # do not use the public IPFS network
config: {}

# Existing secret with the keys `cluster-secret` (64 hex digits) and `credentials` (USER:PASSWORD). By default, the chart
# creates a secret with random values.
existingSecret: ""

storage:
  # Size of the volume of each peer, in Gi or Ti. IPFS blocks can use 90 % of it. docs/reference/kubernetes.md shows how to
  # enlarge the volumes.
  size: 100Gi
  # Size of the first installation, which Kubernetes does not let change. Helm finds it by itself; tools that only render the
  # chart, such as Argo CD, need it after a change of `size`.
  initialSize: ""
  # The default is the default class of the cluster.
  className: ""

# Whether the first address of each pod has IPv6.
ipv6: false

# TCP and UDP port of each Kubernetes node on which other IPFS nodes reach the embedded node. 0 to not open a port.
ipfsHostPort: 0

# Whether to serve the content of the cluster at port 8080 of the service, without login.
gateway: false

ingress:
  enabled: false
  className: ""
  # Uploads need an unlimited size of requests, such as nginx.ingress.kubernetes.io/proxy-body-size: "0".
  annotations: {}
  # Secret with the certificate of all hosts. An annotation can make cert-manager create it.
  tlsSecret: ipfs-cluster-tls
  # Host names. Each one without a name is not reachable from outside.
  hosts:
    # REST API and web console
    api: ""
    # Pinning Service API
    pinning: ""
    # Gateway, which requires `gateway: true`
    gateway: ""
  # Domains of websites and their previews, which require `gateway: true`. Example: [example.org, "*.preview.example.org"]
  sites: []

# Monitor for the Prometheus operator.
serviceMonitor:
  enabled: false
  labels: {}

# Time for which the cluster does not replace a restarting peer.
restartTimeout: 30m

resources:
  requests: {cpu: 500m, memory: 1Gi}
nodeSelector: {}
tolerations: []
