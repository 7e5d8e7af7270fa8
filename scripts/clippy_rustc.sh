#!/usr/bin/env bash
# Cargo runs this as the compiler of our own crate: it lints like `cargo clippy`, and compiles in the same step.
# With LINT_ONLY it generates no code.
[ -z "${LINT_ONLY:-}" ] || set -- "${@/#--emit=*/--emit=dep-info,metadata}"
exec clippy-driver "$@" -D warnings
