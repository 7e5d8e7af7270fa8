# The whole cluster: docker compose up. All state is in named volumes, backups in one of their own; the gateway and the admin service are
# published on loopback only. Valid for Compose v2 and for docker-compose 1.29.
#
# From the environment or .env: KVDB_INTERNAL_GRPC_TOKEN and KVDB_ADMIN_SECURITY_API_KEY (made by the `secrets`
# service when unset), FLOTTA_INTERNAL_TOKEN_ALSO, FLOTTA_STORAGE_MEMORY_BYTES (80MiB), GATEWAY_PORT,
# ADMIN_PORT, REGATTA_PORT, NUM_SHARDS, RF, FLOTTA_IMAGE, BASE_IMAGE, BUILD_IMAGE, WHEELS.

x-image: &image
  image: ${FLOTTA_IMAGE:-flotta:0.10.0}
  build:
    context: .
    dockerfile: deploy/Dockerfile
    args:
      BASE_IMAGE: ${BASE_IMAGE:-python:3.11.14-slim-bookworm}
      BUILD_IMAGE: ${BUILD_IMAGE:-rust:1.95.0-slim-bookworm}
      WHEELS: ${WHEELS:-built}
  read_only: true
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true

x-service: &service
  <<: *image
  restart: unless-stopped
  stop_grace_period: 30s
  depends_on:
    secrets:
      condition: service_completed_successfully

x-environment: &environment
  KVDB_INTERNAL_GRPC_TOKEN: ${KVDB_INTERNAL_GRPC_TOKEN:-}
  FLOTTA_INTERNAL_TOKEN_FILE: /run/flotta/internal-grpc-token
  FLOTTA_INTERNAL_TOKEN_ALSO: ${FLOTTA_INTERNAL_TOKEN_ALSO:-}
  # No TLS and no tokens, so ports are published on loopback only.
  FLOTTA_ALLOW_PLAINTEXT: "true"
  FLOTTA_ALLOW_ANONYMOUS: "true"

x-node-environment: &node-environment
  <<: *environment
  # The containers have no memory limit, so by default each node would take an eighth of the host's memory.
  FLOTTA_STORAGE_MEMORY_BYTES: ${FLOTTA_STORAGE_MEMORY_BYTES:-80MiB}
  FLOTTA_STORAGE_MACHINE: docker-host  # a container's own host name would pass for a machine

# Its command runs in every container every few seconds: it imports next to nothing.
x-health: &health
  interval: 5s
  timeout: 4s
  retries: 6
  start_period: 60s

x-coordinators: &peers coordinator-1=coordinator-1:9000,coordinator-2=coordinator-2:9000,coordinator-3=coordinator-3:9000

services:
  # Makes the two secrets once, into a volume of their own, unless they come from the environment.
  secrets:
    <<: *image
    restart: "no"
    volumes:
      - secrets:/run/flotta
    command:
      - python3
      - -c
      - |
        import os, secrets
        for name in ("internal-grpc-token", "admin-api-key"):
            try:
                descriptor = os.open("/run/flotta/" + name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            except FileExistsError:
                continue
            with os.fdopen(descriptor, "w") as file:
                file.write(secrets.token_hex(24))

  coordinator-1:
    <<: *service
    command: &coordinator flotta-coordinator --listen 0.0.0.0:9000 --http-listen 0.0.0.0:19000 --data-dir /var/lib/flotta
    environment:
      <<: *environment
      COORDINATOR_NODE_ID: coordinator-1
      FLOTTA_COORDINATOR_PEERS: *peers
    volumes:
      - coordinator-1-data:/var/lib/flotta
      - secrets:/run/flotta:ro
    healthcheck: &coordinator-health
      <<: *health
      test: ["CMD", "python3", "-ISc", "import socket, sys; c = socket.create_connection(('127.0.0.1', 19000), 3); c.sendall(b'GET /readyz HTTP/1.0\\r\\n\\r\\n'); sys.exit(b' 200 ' not in c.recv(64))"]

  coordinator-2:
    <<: *service
    command: *coordinator
    environment:
      <<: *environment
      COORDINATOR_NODE_ID: coordinator-2
      FLOTTA_COORDINATOR_PEERS: *peers
    volumes:
      - coordinator-2-data:/var/lib/flotta
      - secrets:/run/flotta:ro
    healthcheck: *coordinator-health

  coordinator-3:
    <<: *service
    command: *coordinator
    environment:
      <<: *environment
      COORDINATOR_NODE_ID: coordinator-3
      FLOTTA_COORDINATOR_PEERS: *peers
    volumes:
      - coordinator-3-data:/var/lib/flotta
      - secrets:/run/flotta:ro
    healthcheck: *coordinator-health

  node-1:
    <<: *service
    command: &storage flotta-storage --listen 0.0.0.0:8000 --http-listen 0.0.0.0:18000 --data-dir /var/lib/flotta
    environment:
      <<: *node-environment
      STORAGE_NODE_ID: node-1
      FLOTTA_STORAGE_ADVERTISE: node-1:8000
      KVDB_COORDINATOR_GRPC_ADDRESS: &coordinators coordinator-1:9000,coordinator-2:9000,coordinator-3:9000
    volumes:
      - node-1-data:/var/lib/flotta
      - secrets:/run/flotta:ro
    healthcheck: &storage-health
      <<: *health
      test: ["CMD", "python3", "-ISc", "import socket, sys; c = socket.create_connection(('127.0.0.1', 18000), 3); c.sendall(b'GET /readyz HTTP/1.0\\r\\n\\r\\n'); sys.exit(b' 200 ' not in c.recv(64))"]

  node-2:
    <<: *service
    command: *storage
    environment:
      <<: *node-environment
      STORAGE_NODE_ID: node-2
      FLOTTA_STORAGE_ADVERTISE: node-2:8000
      KVDB_COORDINATOR_GRPC_ADDRESS: *coordinators
    volumes:
      - node-2-data:/var/lib/flotta
      - secrets:/run/flotta:ro
    healthcheck: *storage-health

  node-3:
    <<: *service
    command: *storage
    environment:
      <<: *node-environment
      STORAGE_NODE_ID: node-3
      FLOTTA_STORAGE_ADVERTISE: node-3:8000
      KVDB_COORDINATOR_GRPC_ADDRESS: *coordinators
    volumes:
      - node-3-data:/var/lib/flotta
      - secrets:/run/flotta:ro
    healthcheck: *storage-health

  gateway:
    <<: *service
    command: flotta-gateway --listen 0.0.0.0:7000 --http-listen 0.0.0.0:17000 --regatta-listen 0.0.0.0:8443
    environment:
      <<: *environment
      KVDB_COORDINATOR_GRPC_ADDRESS: *coordinators
      FLOTTA_GATEWAY_LOCKS_NEED_SESSION: "false"  # for Primatomic's own calls; unsafe behind a proxy
      FLOTTA_GATEWAY_REGATTA_ADVERTISE: http://localhost:${REGATTA_PORT:-8443}
    volumes:
      - secrets:/run/flotta:ro
    ports:
      - "127.0.0.1:${GATEWAY_PORT:-7000}:7000"
      # For clients of Armada and Regatta: any free port unless REGATTA_PORT names one.
      - "127.0.0.1:${REGATTA_PORT:-}:8443"
    healthcheck:
      <<: *health
      test: ["CMD", "python3", "-ISc", "import socket, sys; c = socket.create_connection(('127.0.0.1', 17000), 3); c.sendall(b'GET /readyz HTTP/1.0\\r\\n\\r\\n'); sys.exit(b' 200 ' not in c.recv(64))"]

  admin:
    <<: *service
    command: flotta-admin --listen 0.0.0.0:8089
    environment:
      <<: *environment
      KVDB_COORDINATOR_GRPC_ADDRESS: *coordinators
      KVDB_ADMIN_SECURITY_API_KEY: ${KVDB_ADMIN_SECURITY_API_KEY:-}
      FLOTTA_ADMIN_API_KEY_FILE: /run/flotta/admin-api-key
      KVDB_ADMIN_SECURITY_ALLOWED_IPS: ${KVDB_ADMIN_SECURITY_ALLOWED_IPS:-127.0.0.1/32,::1/128,172.16.0.0/12,10.0.0.0/8,192.168.0.0/16}
      FLOTTA_ADMIN_BACKUP_DIR: /var/lib/flotta
    volumes:
      - backups:/var/lib/flotta
      - secrets:/run/flotta:ro
    ports:
      - "127.0.0.1:${ADMIN_PORT:-8089}:8089"
    healthcheck:
      <<: *health
      test: ["CMD", "python3", "-ISc", "import socket, sys; c = socket.create_connection(('127.0.0.1', 8089), 3); c.sendall(b'GET /livez HTTP/1.0\\r\\n\\r\\n'); sys.exit(b' 200 ' not in c.recv(64))"]

  # Registers the nodes and creates the shards; every run after the first changes nothing.
  bootstrap:
    <<: *image
    restart: on-failure
    depends_on:
      secrets:
        condition: service_completed_successfully
    command: >-
      python3 -m flotta_admin.bootstrap --admin http://admin:8089 --timeout-s 120
      --nodes node-1=node-1:8000,node-2=node-2:8000,node-3=node-3:8000
      --shards ${NUM_SHARDS:-8} --rf ${RF:-3}
    environment:
      KVDB_ADMIN_SECURITY_API_KEY: ${KVDB_ADMIN_SECURITY_API_KEY:-}
      FLOTTA_ADMIN_API_KEY_FILE: /run/flotta/admin-api-key
      FLOTTA_ALLOW_PLAINTEXT: "true"
    volumes:
      - secrets:/run/flotta:ro

volumes:
  secrets:
  backups:
  coordinator-1-data:
  coordinator-2-data:
  coordinator-3-data:
  node-1-data:
  node-2-data:
  node-3-data:
