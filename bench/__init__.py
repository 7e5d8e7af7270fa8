"""Flotta's benchmarks. `python -m bench --help`, in the repository's root, lists them."""

from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
