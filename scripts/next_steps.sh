#!/usr/bin/env bash
# Prints commands to try once the cluster runs.
set -euo pipefail
gateway=${GATEWAY_PORT:-7000}
admin=${ADMIN_PORT:-8089}
cat <<TEXT

Flotta is running. Try:
  .venv/bin/flotta put --gateway 127.0.0.1:$gateway greeting hello
  .venv/bin/flotta get --gateway 127.0.0.1:$gateway greeting
  grpcurl -plaintext -d '{"key":"a2V5","value":"dmFs"}' localhost:$gateway kvdb.gateway.KvGateway/Put
  curl -H "X-Admin-Api-Key: \$(cat data/admin-api-key)" http://127.0.0.1:$admin/admin/cluster/summary
  make cluster-status  list the processes    make logs       show the logs
  make stop            stop, keep the data   make wipe-data  delete the data
TEXT
