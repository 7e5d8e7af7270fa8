#!/usr/bin/env bash
# Builds and checks the sdists and wheels of a release in dist/release. Wheels are built from the sdists, which proves
# that those are complete. Zig links against an old glibc, so no container is needed.
set -euo pipefail
cd "$(dirname "$0")/.."
RUST=1.94.0
declare -A glibc=([x86_64]=2_17 [aarch64]=2_28) # as old as rocksdict's own wheels
with_rust=(scripts/with_rust.sh "$RUST" aarch64-unknown-linux-gnu)
[ "$(uname -m)" = x86_64 ] || with_rust[2]=x86_64-unknown-linux-gnu
out=dist/release source=build/dist-source

[ -x build/dist-tools/bin/pip ] || python3 -m venv build/dist-tools
export PATH=$PWD/build/dist-tools/bin:$PATH CARGO_TARGET_DIR=$PWD/native/target/dist
pip install --quiet --disable-pip-version-check --constraint constraints.txt \
    maturin 'ziglang==0.17.1' 'build>=1.2' 'twine>=7' 'auditwheel>=6.8'

rm -rf $out $source && mkdir -p $out $source
pyproject-build --outdir $out .
"${with_rust[@]}" pyproject-build --sdist --no-isolation --outdir $out native
# An sdist's files have a fixed time, so cargo would reuse the last build.
tar --extract --touch --strip-components 1 --directory $source --file $out/flotta_native-*.tar.gz
for arch in "${!glibc[@]}"; do
    "${with_rust[@]}" maturin build --release --zig --manifest-path $source/Cargo.toml --out $out \
        --target "$arch-unknown-linux-gnu" --compatibility "manylinux_${glibc[$arch]}"
    auditwheel show $out/*"$arch.whl"
done
twine check --strict $out/*
version=$(python version.py)
[[ $version != *+* ]] || echo "$version is a development build; a package index accepts only the sources of \`make release\`"
