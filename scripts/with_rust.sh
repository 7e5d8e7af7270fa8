#!/usr/bin/env bash
# Runs a command with one version of Rust and the standard library for a target, from conda-forge or else rustup:
#     scripts/with_rust.sh 1.94.0|minimum aarch64-apple-darwin cargo check …
set -euo pipefail
version=$1 target=$2
shift 2
[ "$version" != minimum ] || version=$(sed -n 's/^rust-version = "\([0-9.]*\)".*/\1.0/p' "$(dirname "$0")/../native/Cargo.toml")
if command -v micromamba >/dev/null; then
    prefix=${XDG_CACHE_HOME:-$HOME/.cache}/flotta/rust-$version-$target
    if [ ! -e "$prefix/installed" ]; then
        echo "installing Rust $version for $target in $prefix" >&2
        micromamba create --yes --quiet --no-deps --prefix "$prefix" --override-channels --channel conda-forge \
            "rust=$version" "rust-std-$(uname -m)-unknown-linux-gnu=$version" "rust-std-$target=$version"
        touch "$prefix/installed"
    fi
    PATH=$prefix/bin:$PATH exec "$@"
fi
command -v rustup >/dev/null || { echo "install rustup or micromamba: this needs Rust $version for $target" >&2; exit 1; }
rustup toolchain install "$version" --profile minimal --target "$target" --no-self-update
exec rustup run "$version" "$@"
