"""`--against`: another built checkout of Flotta, measured in the same rounds with its own servers and SDK."""

from __future__ import annotations

import sys
from argparse import ArgumentTypeError, Namespace
from pathlib import Path

OURS = "flotta"
OTHER = "other"


def built_checkout(text: str) -> Path:
    """The type of the argument."""
    checkout = Path(text).resolve()
    if not Path(python_of(checkout)).exists():
        raise ArgumentTypeError(f"{text} is not a built checkout; run `make build-release` there")
    return checkout


def checkouts(given: Namespace) -> dict[str, Path | None]:
    """By the name of their system. None stands for this one."""
    return {OURS: None} if given.against is None else {OURS: None, OTHER: given.against}


def python_of(checkout: Path | None) -> str:
    return sys.executable if checkout is None else str(checkout / ".venv" / "bin" / "python")
