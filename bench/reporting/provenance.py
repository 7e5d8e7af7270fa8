"""Which run a record is from: its start, its commit, and the versions of the systems that Flotta is compared with."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from importlib import metadata

from bench import ROOT
from bench.harness.mongodb import mongod_path
from bench.postgres.cluster import program_path
from bench.reporting.records import Run

PEERS = {
    "postgres": ("PostgreSQL", "asyncpg"),
    "metering": ("PostgreSQL", "asyncpg"),
    "conduit": ("PostgreSQL", "asyncpg", "FastAPI", "uvicorn"),
    "everyday": ("etcd", "grpcio", "MongoDB", "PyMongo"),
    "queue": ("Redis", "Celery"),
    "worker": ("PostgreSQL", "Procrastinate"),
    "features": ("PostgreSQL", "psycopg", "etcd", "Redis", "sqlite-utils", "lmdb"),
    "sharded": ("Redis",),
    "gets": ("etcd",),
    "sizes": ("etcd",),
}
SERVERS: dict[str, Callable[[], str]] = {
    "PostgreSQL": partial(program_path, "postgres"),
    "MongoDB": mongod_path,
    "etcd": lambda: "etcd",
    "Redis": lambda: "redis-server",
}
"""The paths of their programs. All other peers are Python packages."""
WITHOUT_PAGES = (":!*.md", ":!bench/*.svg")  # publishing changes these, but not what is measured


def start_run() -> Run:
    return Run(datetime.now(UTC).isoformat(timespec="seconds"), _commit())


def check_commit(run: Run) -> Run:
    """Each part starts its servers from the checkout, so a pull or an edit during the run changes what is measured."""
    commit = _commit()
    return run if commit == run.commit else replace(run, changed_to=commit)


def _commit() -> str:
    if not (ROOT / ".git").exists():
        return ""
    commit = _output(["git", "rev-parse", "--short=9", "HEAD"])
    edits = _output(["git", "status", "--porcelain", "--untracked-files=no", "--", *WITHOUT_PAGES])
    return f"{commit}-dirty" if edits else commit


def peer_versions(part: str) -> list[str]:
    return [f"{name} {_version(name)}" for name in PEERS.get(part, ())]


def _version(name: str) -> str:
    if name not in SERVERS:
        return metadata.version(name)
    return str(re.findall(r"\d[\w.]*", _output([SERVERS[name](), "--version"]))[0])


def _output(command: Sequence[str]) -> str:
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=True).stdout.strip()
