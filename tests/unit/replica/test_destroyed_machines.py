"""A destroyed machine frees its files, even while other objects still refer to it."""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path

import pytest
from flotta_consensus.api import Members, StateCorrupt
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.engine.small_engine import SmallEngine
from flotta_replica.machine import Machine
from flotta_replica.registry import Registry


@pytest.mark.parametrize("family", ["own", "shared", "moved"])
def test_destroyed_machine_frees_its_files(tmp_path: Path, registry: Registry, family: str) -> None:
    with closing(RocksEngine(tmp_path)) as engine:
        spaces = engine if family == "own" else SmallEngine(engine)
        machine = Machine.create(spaces, "m", registry, members=Members((1,)), rows=[(b"dk", os.urandom(500_000))])
        if family == "moved":
            assert engine.move_out(*engine.spaces())
        machine.destroy()
        engine.reclaim()
        assert sum(file.stat().st_size for file in tmp_path.glob("*.sst")) < 50_000
        assert machine.durable_index() == 1
        with pytest.raises(StateCorrupt, match="removed"):
            machine.view().get(b"dk")
        assert not engine.corrupt_spaces
