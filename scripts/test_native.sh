#!/usr/bin/env bash
# Checks the Rust code: format, lints, tests. The tests exclude the Python binding, so they link no interpreter.
set -euo pipefail
cd "$(dirname "$0")/../native"
cargo fmt --check
# The tests use the libraries of an existing quick build. Our own code is compiled with checks, without optimization.
ours=(--locked --quiet --profile quick)
for setting in opt-level=0 debug-assertions=true overflow-checks=true; do
    ours+=(--config "profile.quick.package.flotta-native.$setting")
done
ours+=(--config profile.quick.package.pyo3.opt-level=0) # only linted against
# `cargo clippy` cannot use compiled libraries, and would check all of them first. Its driver also compiles, without
# optimization, which suits tests.
export RUSTC_WORKSPACE_WRAPPER=$PWD/../scripts/clippy_rustc.sh
LINT_ONLY=1 cargo rustc "${ours[@]}" --lib --crate-type rlib
cargo test "${ours[@]}" --no-default-features --features pyo3
