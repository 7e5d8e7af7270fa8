"""Finds the Go programs that go_tools.sh installs, for tests and benchmarks."""

from __future__ import annotations

import shutil
import subprocess


def go_tool(name: str) -> str:
    """The path of the program: on the PATH, or else in Go's folder for programs."""
    path = shutil.which(name)
    if path is None:
        gopath = subprocess.run(["go", "env", "GOPATH"], capture_output=True, text=True, check=True).stdout.strip()
        path = f"{gopath}/bin/{name}"
    return path
