#!/usr/bin/env bash
# Type-checks the crate and its tests for macOS on arm64. Nothing is linked or run, so it needs no Apple SDK.
set -euo pipefail
cd "$(dirname "$0")/../native"
target=aarch64-apple-darwin

# Skip the build scripts that compile C, which would need Apple's headers. Cargo identifies them by their `links` key,
# and that of ring contains its version.
ring=$(sed -n '/^name = "ring"$/{n;s/[^0-9.]//g;s/\./_/g;p;}' Cargo.lock)
skipped=()
for links in mimalloc zstd "ring_core_${ring}_"; do
    skipped+=(--config "target.$target.$links.rustc-link-lib=[]")
done
PYO3_NO_PYTHON=1 ../scripts/with_rust.sh minimum $target \
    cargo check --locked --all-features --all-targets --target $target --target-dir target/minimum "${skipped[@]}"
