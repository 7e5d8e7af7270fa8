#!/usr/bin/env bash
# Installs what `make network-test` needs.
# With --systemd, also what the machines of `make production-test` need.
set -euo pipefail
packages=()
want() { command -v "$1" >/dev/null 2>&1 || packages+=("$2"); }
want ip iproute2
want nft nftables
if [[ " $* " == *" --systemd "* ]]; then
    want systemd-nspawn systemd-container
    want sudo sudo
fi
if [ ${#packages[@]} -gt 0 ]; then
    if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null 2>&1; then
        echo "network tests need root, and these Debian packages: ${packages[*]}" >&2
        exit 1
    fi
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null
fi
