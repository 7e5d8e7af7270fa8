"""Which run a record is from: its start, its commit, and the versions of the systems that Flotta is compared with."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from importlib import metadata

from bench import ROOT
from bench.postgres.cluster import program_path
from bench.reporting.records import Run

PEERS = {
    "postgres": ("PostgreSQL", "asyncpg"),
    "metering": ("PostgreSQL", "asyncpg"),
    "conduit": ("PostgreSQL", "asyncpg", "FastAPI", "uvicorn"),
    "everyday": ("etcd", "grpcio"),
    "queue": ("Redis", "Celery"),
    "worker": ("PostgreSQL", "Procrastinate"),
    "sharded": ("Redis",),
    "gets": ("etcd",),
    "sizes": ("etcd",),
}
SERVERS = {"etcd": "etcd", "Redis": "redis-server"}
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
    program = program_path("postgres") if name == "PostgreSQL" else SERVERS.get(name)
    if program is None:
        return metadata.version(name)
    return str(re.findall(r"\d[\w.]*", _output([program, "--version"]))[0])


def _output(command: Sequence[str]) -> str:
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=True).stdout.strip()
