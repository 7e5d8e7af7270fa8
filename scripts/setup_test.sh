#!/usr/bin/env bash
# Installs what `make test-system` needs beyond the build: a container engine with compose, mmdebstrap, network tools, grpcurl, helm,
# an S3 store, systemd with its containers, Prometheus, a browser, and what the benchmark measures with and compares with:
# h2load, etcd, Redis.
set -euo pipefail
compile() { # runs in parallel, because it takes longest and needs none of the packages
    "$(dirname "$0")/go_tools.sh" grpcurl helm
    "$(dirname "$0")/go_tools.sh" kube-apiserver weed || {
        echo "kube-apiserver and weed must be on the PATH, or micromamba, which installs them" >&2
        return 1
    }
    (cd "$(dirname "$0")/../tests/conformance/go" && go build -o /dev/null .) # the tests reuse the compiled packages
}
compile &
compiling=$!
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
packages=()
want() { command -v "$1" >/dev/null 2>&1 || [ -x "$1" ] || packages+=("$2"); }
# Debian's own docker client: a newer one without buildx falls back to the builder that pulls every base.
want /usr/bin/docker docker.io
want /usr/sbin/dockerd docker.io
want docker-compose docker-compose
want mmdebstrap mmdebstrap
want iptables iptables
want ip iproute2
want mkfs.ext4 e2fsprogs
want xfs_io xfsprogs
want faketime faketime
want openssl openssl
want curl curl
want etcd etcd-server
want redis-server redis-server
want h2load nghttp2-client
want promtool prometheus
want chromium-headless-shell chromium-headless-shell
want systemd-analyze systemd
want systemd-nspawn systemd-container
if [ ${#packages[@]} -gt 0 ]; then
    if ! command -v apt-get >/dev/null 2>&1; then
        echo "the tests need these Debian packages: ${packages[*]}" >&2
        exit 1
    fi
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null
fi
wait "$compiling"
