#!/bin/sh
# Runs a peer in a container. The arguments are those of ipfs-cluster-service. The first start writes a configuration.
#
# The APIs listen on the loopback address of the container. CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS and
# similar variables change the address. Set CLUSTER_API_BASICAUTHCREDENTIALS before opening an API.
#
# IPFS_CLUSTER_IPFS selects the IPFS node: `embedded`, or `http` for the Kubo node in CLUSTER_IPFSHTTP_NODEMULTIADDRESS.
#
# IPFS_CLUSTER_PEERS contains the addresses of all peers, separated by commas, and CLUSTER_ANNOUNCEMULTIADDRESS that of
# this peer. The peers form a cluster as soon as all of them run.
#
# `entrypoint.sh cordon DURATION` prepares a restart of the peer. The next start ends the cordon.
# `entrypoint.sh health` checks that the peer or the follower runs.
set -eu
cordoned=$IPFS_CLUSTER_PATH/cordoned-for-restart

# Prints the ID of this peer. After the loss of a volume, the cluster has two peers with the same name.
peer_id() {
    sed -n 's/.*"id": *"\([^"]*\)".*/\1/p' "$IPFS_CLUSTER_PATH/identity.json"
}

[ $# -gt 0 ] || set -- daemon
case $1 in
health)
    # The wget of BusyBox ignores no_proxy.
    [ -e "$IPFS_CLUSTER_PATH/follow.json" ] || exec wget -Y off -q -O /dev/null http://127.0.0.1:9098/health/live
    # A restart cannot cure the other problems of a follower, such as a gateway that is down.
    ipfs-cluster-service follow --status --json | grep -q '"running": true'
    exit
    ;;
cordon)
    # A cordon or drain by an operator stays as it is.
    id=$(peer_id)
    if ipfs-cluster-ctl --enc json overview | tr -d ' \n' | grep -q "\"id\":\"$id\",\"name\":\"[^\"]*\",\"state\":\[\"up\"\]"; then
        touch "$cordoned"
        # Without a quorum, no peer would replace this one.
        ipfs-cluster-ctl peers cordon "$id" --for "$2" || true
    fi
    exit
    ;;
daemon)
    # As the first process of a container, the shell would ignore signals.
    trap exit INT TERM
    if [ ! -e "$IPFS_CLUSTER_PATH/service.json" ]; then
        kubo=${CLUSTER_IPFSHTTP_NODEMULTIADDRESS:+http}
        ipfs-cluster-service init --ipfs "${IPFS_CLUSTER_IPFS:-${kubo:-embedded}}"
    fi
    # A peer that an operator has removed does not join again.
    if [ -n "${IPFS_CLUSTER_PEERS-}" ] && [ ! -e "$IPFS_CLUSTER_PATH/removed.json" ]; then
        set -- "$@" --bootstrap "$IPFS_CLUSTER_PEERS"
    fi
    if [ -e "$cordoned" ]; then
        {
            until ipfs-cluster-ctl peers uncordon "$(peer_id)"; do sleep 1; done
            rm "$cordoned"
        } >/dev/null 2>&1 &
    fi
    ;;
esac
exec ipfs-cluster-service "$@"
