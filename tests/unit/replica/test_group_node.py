"""What a process that belongs to one group knows of the other members."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from flotta_cluster.features import FLOOR
from flotta_consensus.api import Members, replica_id
from flotta_consensus.identity import DataDirectory
from flotta_consensus.levels import LEVEL, PeerLevels
from flotta_replica.node.group_node import GroupNode

ONE, TWO, THREE = (replica_id(number, 1) for number in (1, 2, 3))


@pytest.mark.parametrize(
    ("members", "level"),
    [
        (Members((ONE,)), LEVEL),
        (Members((ONE,), learners=(TWO,)), FLOOR + 1),
        (Members((ONE,), outgoing=(ONE, TWO)), FLOOR + 1),
        (Members((ONE, TWO), learners=(THREE,)), FLOOR),
    ],
)
def test_the_level_is_one_that_all_members_know(tmp_path: Path, members: Members, level: int) -> None:
    """Learners and leaving voters apply the same log, and end at a command that they do not know."""
    directory = DataDirectory.open(tmp_path, "node-1")
    directory.adopt("c1", 1)
    directory.peers.record(2, "node-2", "store-a")
    directory.peers.update(2, level=FLOOR + 1)
    node: Any = SimpleNamespace(
        host=object(),
        transport=SimpleNamespace(levels=PeerLevels(directory)),
        machine=SimpleNamespace(members=lambda: members),
    )
    assert GroupNode.level(node) == level
    directory.close()
