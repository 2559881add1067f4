# Runs a peer with an embedded IPFS node in a container. Build and start it in the root of a clone:
#
#   docker build -f docs/deploy/Dockerfile -t ipfs-cluster .
#   docker run -d -v cluster:/data/ipfs-cluster -p 4001:4001 -p 4001:4001/udp -p 9096:9096 -e CLUSTER_SECRET=… ipfs-cluster
#
# The first start writes the CLUSTER_* variables into the configuration. Later starts override the configuration with
# these variables. With the arguments `follow URL`, the container runs a follower instead.

# `packaging/release` replaces this stage by programs that it has built.
FROM docker.io/library/rust:1.95-alpine AS programs
RUN apk add --no-cache musl-dev
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p ipfs-cluster-node -p ipfs-cluster-ctl \
    && mkdir -p /image/data \
    && mv target/release/ipfs-cluster-service target/release/ipfs-cluster-ctl /image/

# Without RUN, so that any machine can build the image for all architectures.
FROM docker.io/library/alpine:3.22
COPY --from=programs /image/ipfs-cluster-service /image/ipfs-cluster-ctl /usr/local/bin/
COPY --from=programs --chown=1000:1000 /image/data /data/ipfs-cluster
COPY docs/deploy/entrypoint.sh /usr/local/bin/
ENV IPFS_CLUSTER_PATH=/data/ipfs-cluster
ENV CLUSTER_API_HEALTHLISTENMULTIADDRESS=/ip4/0.0.0.0/tcp/9098
USER 1000:1000
VOLUME /data/ipfs-cluster
# Connections of IPFS nodes over TCP and QUIC, connections between peers, and health checks. The APIs listen on the
# loopback address of the container.
EXPOSE 4001 4001/udp 9096 9098
HEALTHCHECK --interval=30s --timeout=5s --start-period=60s CMD ["/usr/local/bin/entrypoint.sh", "health"]
ENTRYPOINT ["/usr/local/bin/entrypoint.sh"]
CMD ["daemon"]
