# Runs three peers with embedded IPFS nodes on one machine:
#
#   export CLUSTER_SECRET=$(od -vN 32 -An -tx1 /dev/urandom | tr -d ' \n')
#   docker compose -f docs/deploy/compose.yaml up -d --build
#   docker compose -f docs/deploy/compose.yaml exec cluster0 ipfs-cluster-ctl peers ls
#
# The APIs only listen inside the containers. To use the REST API of cluster0 on the host, add to cluster0:
#
#   environment:
#     CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS: /ip4/0.0.0.0/tcp/9094
#     CLUSTER_API_BASICAUTHCREDENTIALS: USER:PASSWORD
#   ports: ["127.0.0.1:9094:9094"]
#
# To let other IPFS nodes download from cluster0, add:
#
#   ports: ["4001:4001", "4001:4001/udp"]

x-cluster: &cluster
  image: ipfs-cluster
  restart: unless-stopped
  stop_grace_period: 60s

x-variables: &variables
  CLUSTER_SECRET: ${CLUSTER_SECRET:?set it to 64 hex digits, the same for all peers}
  CLUSTER_MONITORPINGINTERVAL: 2s
  CLUSTER_METRICS_ENABLESTATS: "true"
  CLUSTER_METRICS_PROMETHEUSENDPOINT: /ip4/0.0.0.0/tcp/8888
  IPFS_CLUSTER_PEERS: /dns4/cluster0/tcp/9096,/dns4/cluster1/tcp/9096,/dns4/cluster2/tcp/9096

services:
  cluster0:
    <<: *cluster
    build:
      context: ../..
      dockerfile: docs/deploy/Dockerfile
    environment:
      <<: *variables
      CLUSTER_PEERNAME: cluster0
      CLUSTER_ANNOUNCEMULTIADDRESS: /dns4/cluster0/tcp/9096
    volumes: [cluster0:/data/ipfs-cluster]
  cluster1:
    <<: *cluster
    environment:
      <<: *variables
      CLUSTER_PEERNAME: cluster1
      CLUSTER_ANNOUNCEMULTIADDRESS: /dns4/cluster1/tcp/9096
    volumes: [cluster1:/data/ipfs-cluster]
  cluster2:
    <<: *cluster
    environment:
      <<: *variables
      CLUSTER_PEERNAME: cluster2
      CLUSTER_ANNOUNCEMULTIADDRESS: /dns4/cluster2/tcp/9096
    volumes: [cluster2:/data/ipfs-cluster]

volumes:
  cluster0:
  cluster1:
  cluster2:
