#!/usr/bin/env bash
# Installs what the benchmark compares with: PostgreSQL, etcd and Redis (Debian), and asyncpg, Procrastinate and
# redis-py; and its load generators: h2load (Debian) and ghz (go install).
# Python packages go into the virtual environment. --page omits ghz, which `make bench-page` does not need.
set -euo pipefail
cd "$(dirname "$0")/.."
packages=()
want() { command -v "$1" >/dev/null 2>&1 || packages+=("$2"); }
want etcd etcd-server
want redis-server redis-server
want h2load nghttp2-client
compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || want postgres postgresql
if [ ${#packages[@]} -gt 0 ]; then
    if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null 2>&1; then
        echo "the benchmark needs these Debian packages: ${packages[*]}" >&2
        exit 1
    fi
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null
fi
[ "${1:-}" = --page ] || scripts/go_tools.sh ghz
if [ -x .venv/bin/python ]; then
    .venv/bin/python -m pip install --quiet --disable-pip-version-check asyncpg==0.32.0 redis==8.2.1 \
        procrastinate==3.10.0 'psycopg[binary]==3.3.11'
fi
