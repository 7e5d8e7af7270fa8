#!/usr/bin/env bash
# Installs the benchmark's peers: PostgreSQL, etcd and Redis (Debian), MongoDB (conda-forge, into build/mongodb), and
# Python packages (into the virtual environment). Also its load generators: h2load (Debian) and ghz (go install).
# --page omits ghz, which `make bench-page` does not need.
set -euo pipefail
cd "$(dirname "$0")/.."
packages=()
want() { command -v "$1" >/dev/null 2>&1 || packages+=("$2"); }
want etcd etcd-server
want etcdctl etcd-client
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
if [ ! -x build/mongodb/bin/mongod ] && ! command -v mongod >/dev/null 2>&1; then
    if ! command -v micromamba >/dev/null 2>&1; then
        echo "the benchmark needs mongod on the PATH, or micromamba, which installs it" >&2
        exit 1
    fi
    # Its builds of 8.0 and 8.3 are debug builds.
    micromamba create --yes --quiet --prefix ./build/mongodb --channel conda-forge mongodb=7.0.34 >/dev/null
fi
[ "${1:-}" = --page ] || scripts/go_tools.sh ghz
if [ -x .venv/bin/python ]; then
    .venv/bin/python -m pip install --quiet --disable-pip-version-check --constraint constraints.txt \
        asyncpg==0.32.0 channels-redis==4.3.0 lmdb==3.1.0 procrastinate==3.10.0 'psycopg[binary]==3.3.11' \
        pymongo==4.21.0 redis==8.2.1 sqlite-utils==4.4
fi
