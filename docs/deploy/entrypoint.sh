#!/bin/sh
# Runs a peer in a container. The arguments are those of ipfs-cluster-service. The first start writes a configuration.
#
# The APIs listen on the loopback address of the container. CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS and
# similar variables change the address. Set CLUSTER_API_BASICAUTHCREDENTIALS before opening an API.
#
# IPFS_CLUSTER_IPFS selects the IPFS node: `embedded`, or `http` for the Kubo node in CLUSTER_IPFSHTTP_NODEMULTIADDRESS.
#
# IPFS_CLUSTER_PEERS contains the addresses of all peers, separated by commas, and CLUSTER_ANNOUNCEMULTIADDRESS that of
# this peer. The first peer of the list forms a cluster, and the others join it.
#
# `entrypoint.sh cordon DURATION` prepares a restart of the peer. The next start ends the cordon.
# `entrypoint.sh health` checks that the peer or the follower runs.
set -eu
cordoned=$IPFS_CLUSTER_PATH/cordoned-for-restart

# Prints those of the given addresses whose peers belong to a cluster. Other peers serve no health checks yet.
members() {
    for address; do
        host=${address#/*/}
        wget -q -T 2 -O /dev/null "http://${host%%/*}:9098/health/live" 2>/dev/null && echo "$address"
    done
}

# Prints the ID of this peer. After the loss of a volume, the cluster has two peers with the same name.
peer_id() {
    sed -n 's/.*"id": *"\([^"]*\)".*/\1/p' "$IPFS_CLUSTER_PATH/identity.json"
}

[ $# -gt 0 ] || set -- daemon
case $1 in
health)
    [ -e "$IPFS_CLUSTER_PATH/follow.json" ] || exec wget -q -O /dev/null http://127.0.0.1:9098/health/live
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
        others=$(echo "$IPFS_CLUSTER_PEERS" | tr , '\n' | grep -vxF "$CLUSTER_ANNOUNCEMULTIADDRESS") || true
        # A peer without this directory has not joined a cluster yet.
        if [ ! -e "$IPFS_CLUSTER_PATH/state/log" ]; then
            # shellcheck disable=SC2086 # one argument per address
            while joined=$(members $others)
                [ -z "$joined" ] && [ "${IPFS_CLUSTER_PEERS%%,*}" != "$CLUSTER_ANNOUNCEMULTIADDRESS" ]; do
                sleep 1
            done
            others=$joined
        fi
        if [ -n "$others" ]; then
            set -- "$@" --bootstrap "$(echo "$others" | paste -s -d , -)"
        fi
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
