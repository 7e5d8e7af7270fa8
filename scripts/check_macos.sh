#!/usr/bin/env bash
# Type-checks the crate and its tests for macOS on arm64. Nothing is linked or run, so it needs no Apple SDK.
set -euo pipefail
cd "$(dirname "$0")/../native"
target=aarch64-apple-darwin
cache=${XDG_CACHE_HOME:-$HOME/.cache}/flotta/check-macos

if ! command -v rustc >/dev/null || [ ! -d "$(rustc --print target-libdir --target $target)" ]; then
    # A standard library works only with the compiler that built it, so both come from conda-forge.
    version=$(sed -n 's/^rust-version = "\([0-9.]*\)".*/\1/p' Cargo.toml)
    toolchain=$cache/rust-$version
    if [ ! -e "$toolchain/installed" ]; then
        if ! command -v micromamba >/dev/null; then
            echo "Rust's standard library for macOS is missing. Run \`rustup target add $target\`, or install micromamba." >&2
            exit 1
        fi
        echo "Installing Rust $version for $target from conda-forge in $toolchain"
        micromamba create --yes --quiet --prefix "$toolchain" --override-channels --channel conda-forge \
            "rust=$version" "rust-std-$target=$version"
        touch "$toolchain/installed"
    fi
    export PATH=$toolchain/bin:$PATH
fi

# Skip the build scripts that compile C, which would need Apple's headers. Cargo identifies them by their `links` key,
# and that of ring contains its version.
ring=$(sed -n '/^name = "ring"$/{n;s/[^0-9.]//g;s/\./_/g;p;}' Cargo.lock)
skipped=()
for links in mimalloc zstd "ring_core_${ring}_"; do
    skipped+=(--config "target.$target.$links.rustc-link-lib=[]")
done
PYO3_NO_PYTHON=1 cargo check --locked --all-features --all-targets --target $target --target-dir "$cache/target" "${skipped[@]}"
