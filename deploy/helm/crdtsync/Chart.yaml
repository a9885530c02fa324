apiVersion: v2
name: crdtsync
description: A cluster of crdtsync nodes, optionally with a hub
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.25.0-0"
