"""Installs a private Rust toolchain in the checkout if the machine has none that is new enough."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tomllib
from collections.abc import Callable, Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PRIVATE = ROOT / "build" / "rust"
MINIMUM: str = tomllib.loads((ROOT / "native" / "Cargo.toml").read_text("utf-8"))["package"]["rust-version"]


def _has_rust(environ: Mapping[str, str]) -> bool:
    """rustup's `cargo` exists, but fails, until a toolchain has been downloaded."""
    if (cargo := shutil.which("cargo", path=environ["PATH"])) is None:
        return False
    output = subprocess.run([cargo, "--version"], env=environ, capture_output=True, text=True, check=False).stdout
    installed, needed = ([int(part) for part in re.findall(r"\d+", text)[:3]] for text in (output, MINIMUM))
    return installed >= needed


def ensure_rust(python: Path, install_puccinialin: Callable[[], object]) -> dict[str, str]:
    """Returns the environment variables that select a usable toolchain."""
    if _has_rust(os.environ):
        return {}
    path = f"{PRIVATE}/cargo/bin:{os.environ['PATH']}"
    private = {"PATH": path, "CARGO_HOME": f"{PRIVATE}/cargo", "RUSTUP_HOME": f"{PRIVATE}/rustup"}
    private["RUSTUP_TOOLCHAIN"] = "stable"  # the user's own setting may name an old one
    if PRIVATE.exists() and _has_rust(os.environ | private):
        return private
    print(
        f"Rust {MINIMUM} or newer was not found. Downloading a private toolchain into {PRIVATE}.\n"
        "Your PATH and shell profile are not changed, and `make clean` removes it.",
        flush=True,
    )
    shutil.rmtree(PRIVATE, ignore_errors=True)  # incomplete or too old
    try:
        install_puccinialin()
        _download(python, os.environ | private)
    except OSError as error:
        raise OSError(
            f"Rust could not be downloaded: {error}\n"
            f"Install Rust {MINIMUM} or newer with rustup (https://rustup.rs) or your package manager, then retry."
        ) from error
    return private


def _download(python: Path, environ: Mapping[str, str]) -> None:
    command = [str(python), "-m", "puccinialin", "--location", str(PRIVATE)]
    result = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        reasons = re.findall(r"^(?:error|httpx\.\w+): (.+)", result.stderr, re.MULTILINE)
        raise OSError(reasons[-1] if reasons else result.stderr[-500:].strip())
