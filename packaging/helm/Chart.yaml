apiVersion: v2
name: ipfs-cluster
description: Peers that pin content together, each with an embedded IPFS node
type: application
version: 0.5.0
appVersion: 0.5.0
# Pods have the labels of their zone from this version.
kubeVersion: ">=1.35.0-0"
