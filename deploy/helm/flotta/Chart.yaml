apiVersion: v2
name: flotta
description: A sharded, strongly consistent key/value store
type: application
version: "0.10.0"
appVersion: "0.10.0"
kubeVersion: ">=1.30.0-0"
