#!/usr/bin/env bash
# Runs pip with the wheels of `make dist`, and their pinned dependencies for Python 3.11 on one architecture:
#     scripts/release_wheels.sh aarch64 download --dest DIR
set -euo pipefail
cd "$(dirname "$0")/.."
arch=$1
shift
native=$(compgen -G "dist/release/flotta_native-*_$arch.whl") || { echo "no wheel for $arch: run \`make dist\`" >&2; exit 1; }
python3 -m pip "$@" --quiet --disable-pip-version-check --only-binary :all: --python-version 3.11 \
    --platform=manylinux{2014,_2_{17..28}}_"$arch" --constraint constraints.txt \
    "$native" "$(echo dist/release/flotta-*.whl)[server,s3,tracing]"
