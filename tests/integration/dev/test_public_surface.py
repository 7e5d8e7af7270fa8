"""No released interface has disappeared or changed incompatibly, and new ones are on the list."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[3] / "scripts" / "gen_public_surface.py"


def test_the_code_has_every_interface_on_the_list() -> None:
    """In a process of its own: the script starts services to list their metrics, and they configure logging."""
    done = subprocess.run([sys.executable, SCRIPT, "--check"], capture_output=True, text=True, timeout=110, check=False)
    assert done.returncode == 0, done.stderr
