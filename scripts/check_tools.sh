#!/usr/bin/env bash
# Prints the missing tools that a build needs, and how to install them. `python`: checks only the tools for Python
# packages. `test-full`, `test-system`: also those of that make target. Changes nothing.
set -euo pipefail
missing=0
need() { # command, why, how
    if ! command -v "$1" >/dev/null 2>&1; then
        echo "missing: $1 ($2). Install it with: $3" >&2
        missing=1
    fi
}
need python3 "Python 3.11 to 3.14" "your package manager, e.g. apt-get install python3 python3-venv"
if [ "${1:-}" != python ]; then
    need cc "a C compiler" "your package manager, e.g. apt-get install gcc; on macOS: xcode-select --install"
fi
if [ "${1:-}" = test-full ]; then
    need cargo "your own Rust toolchain, for the Rust tests" "rustup (https://rustup.rs) or your package manager"
    for component in clippy fmt; do
        cargo "$component" --version >/dev/null 2>&1 || {
            echo "missing: cargo $component, to lint the Rust code. Install it with: rustup component add clippy rustfmt" >&2
            missing=1
        }
    done
fi
if [ "${1:-}" = test-system ]; then
    need git "tests clone this checkout" "your package manager, e.g. apt-get install git"
    need patch "tests plant bugs with it" "your package manager, e.g. apt-get install patch"
    need go "for Go clients and tools" "your package manager, or https://go.dev/dl"
    need npm "for the Node.js example" "your package manager, e.g. apt-get install npm; it needs Node.js 20 or later"
    if [ "$(id -u)" != 0 ]; then
        echo '`make test-system` needs root, for containers, mounts and firewall rules; `make test-full` does not' >&2
        missing=1
    fi
fi
if command -v python3 >/dev/null 2>&1; then
    # rocksdict has no package for later versions, and its sources are not on PyPI.
    python3 -c 'import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 15))' || {
        echo "missing: Python 3.11 to 3.14; this one is $(python3 --version)" >&2
        missing=1
    }
    python3 -c 'import venv, ensurepip' 2>/dev/null || {
        echo "missing: Python's venv module. Install it with: your package manager, e.g. apt-get install python3-venv" >&2
        missing=1
    }
fi
exit "$missing"
