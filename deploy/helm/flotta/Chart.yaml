apiVersion: v2
name: flotta
description: A sharded, strongly consistent key/value store
type: application
version: "0.8.0"
appVersion: "0.8.0"
kubeVersion: ">=1.30.0-0"
