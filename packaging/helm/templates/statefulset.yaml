{{- $name := include "ipfs-cluster.name" . }}
{{- $address := printf "/dns/%s-%%s.%s-peers.%s.svc/tcp/9096" $name $name .Release.Namespace }}
{{- $any := .Values.ipv6 | default false | ternary "/ip6/::" "/ip4/0.0.0.0" }}
{{- $config := include "ipfs-cluster.strings" .Values.config | fromYaml }}
{{- /* The node announces the port on which it listens, so that port equals the one of the host. */}}
{{- $swarm := $config.CLUSTER_EMBEDDED_SWARMLISTENMULTIADDRESS | default (printf "%s/tcp/%d" $any (.Values.ipfsHostPort | default 4001 | int)) }}
{{- $ipfsPort := regexFind "/tcp/[0-9]+" $swarm | trimPrefix "/tcp/" | int | default 4001 }}
{{- if or (has $ipfsPort (list 8888 9094 9095 9096 9097 9098)) (and .Values.gateway (eq $ipfsPort 8080)) }}
{{- fail (printf "the peer already uses port %d; set another ipfsHostPort" $ipfsPort) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "ipfs-cluster.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ $name }}-peers
  # After a stop of all peers, each one needs others to become ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "ipfs-cluster.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ipfs-cluster.labels" . | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The peer transfers its leadership and stops within 20 s, after the hook.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
        {{- if lt $ipfsPort 1024 }}
        sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "{{ $ipfsPort }}"}]
        {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- include "ipfs-cluster.strings" . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "ipfs-cluster.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: peer
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [daemon]
          env:
            - name: CLUSTER_PEERNAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: CLUSTER_SECRET
              valueFrom: {secretKeyRef: {name: {{ include "ipfs-cluster.secret" . | quote }}, key: cluster-secret}}
            - name: CLUSTER_API_BASICAUTHCREDENTIALS
              valueFrom: {secretKeyRef: {name: {{ include "ipfs-cluster.secret" . | quote }}, key: credentials}}
            # Login of ipfs-cluster-ctl in the container.
            - name: CLUSTER_CREDENTIALS
              value: $(CLUSTER_API_BASICAUTHCREDENTIALS)
            - name: CLUSTER_ANNOUNCEMULTIADDRESS
              value: /dns/$(CLUSTER_PEERNAME).{{ $name }}-peers.{{ .Release.Namespace }}.svc/tcp/9096
            # At most three peers, so that further replicas do not restart them.
            - name: IPFS_CLUSTER_PEERS
              value: {{ range $n := until (int (min 3 .Values.replicas)) }}{{ if $n }},{{ end }}{{ printf $address (toString $n) }}{{ end }}
            {{- $defaults := dict
              "CLUSTER_MDNSINTERVAL" "0s"
              "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS" (print $any "/tcp/9094")
              "CLUSTER_PINSVCAPI_HTTPLISTENMULTIADDRESS" (print $any "/tcp/9097")
              "CLUSTER_METRICS_ENABLESTATS" "true"
              "CLUSTER_METRICS_PROMETHEUSENDPOINT" (print $any "/tcp/8888")
              "CLUSTER_EMBEDDED_SWARMLISTENMULTIADDRESS" $swarm
              "CLUSTER_EMBEDDED_STORAGEMAXBYTES" (include "ipfs-cluster.storageBytes" .)
              "CLUSTER_TAGS_TAGS" "zone:$(ZONE)"
              "CLUSTER_BALANCED_ALLOCATEBY" "tag:zone,freespace"
            }}
            {{- if .Values.ipv6 }}
            {{- $_ := set $defaults "CLUSTER_LISTENMULTIADDRESS" "/ip6/::/tcp/9096" }}
            {{- $_ := set $defaults "CLUSTER_API_HEALTHLISTENMULTIADDRESS" "/ip6/::/tcp/9098" }}
            {{- $_ := set $defaults "IPFS_CLUSTER_HOST" "/ip6/::1/tcp/9094" }}
            {{- end }}
            {{- if .Values.gateway }}
            {{- $_ := set $defaults "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS" (print $any "/tcp/8080") }}
            {{- with .Values.ingress.hosts.gateway }}
            {{- $_ := set $defaults "CLUSTER_CONSOLE_GATEWAY" (printf "https://%s" .) }}
            {{- end }}
            {{- end }}
            {{- range $key, $value := merge $config $defaults }}
            - name: {{ $key }}
              value: {{ quote $value }}
            {{- end }}
          ports:
            - {name: api, containerPort: 9094}
            - {name: cluster, containerPort: 9096}
            - {name: pinning, containerPort: 9097}
            - {name: health, containerPort: 9098}
            - {name: metrics, containerPort: 8888}
            {{- range $port, $protocol := dict "ipfs" "TCP" "ipfs-quic" "UDP" }}
            - name: {{ $port }}
              protocol: {{ $protocol }}
              containerPort: {{ $ipfsPort }}
              {{- with $.Values.ipfsHostPort }}
              hostPort: {{ int . }}
              {{- end }}
            {{- end }}
            {{- if .Values.gateway }}
            - {name: gateway, containerPort: 8080}
            {{- end }}
          # The first start after an upgrade may convert the files of the peer.
          startupProbe:
            httpGet: {path: /health/live, port: health}
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /health/live, port: health}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /health/ready, port: health}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec: {command: [entrypoint.sh, cordon, {{ .Values.restartTimeout }}]}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data/ipfs-cluster}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ include "ipfs-cluster.initialSize" . }}}
