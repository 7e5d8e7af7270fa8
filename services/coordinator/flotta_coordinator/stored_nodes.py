"""Reads the addresses of the storage nodes from a coordinator's data directory, without changing it."""

from __future__ import annotations

import shutil
import tempfile
from contextlib import closing
from pathlib import Path

from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.generations import current
from flotta_replica.machine import Machine
from flotta_runtime import path_checks
from flotta_runtime.errors import StartupError

from flotta_coordinator.store import MetadataStore

SPACE = "coordinator"


def stored_node_addresses(data_dir: Path) -> list[str]:
    """As of the last flush. It opens a copy, because RocksDB writes to what it opens. Blocks."""
    state = data_dir / "state"
    if not path_checks.exists(state):
        return []
    try:
        with tempfile.TemporaryDirectory(prefix="flotta-state-") as folder:
            return _addresses_in(shutil.copytree(state, Path(folder) / "state"))
    except OSError as error:
        raise StartupError(f"a temporary copy of {state} cannot be read: {error}") from error


def _addresses_in(state: Path) -> list[str]:
    with closing(RocksEngine(state)) as engine:
        if current(engine, SPACE) is None:
            return []
        store = MetadataStore()
        store.attach(Machine.open(engine, SPACE, store.registry).view)
        return [node.address for node in store.state().nodes.values() if node.store_id]
