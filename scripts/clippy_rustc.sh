#!/usr/bin/env bash
# Cargo runs this as the compiler of our own crate: it lints like `cargo clippy`, and compiles in the same step.
# With LINT_ONLY it generates no code, except for the build script, which must run.
[ -z "${LINT_ONLY:-}" ] || [ "${CARGO_CRATE_NAME:-}" = build_script_build ] || set -- "${@/#--emit=*/--emit=dep-info,metadata}"
exec clippy-driver "$@" -D warnings
