"""The ids of the storage node and the coordinator of a machine that `flotta server` runs. Pure.

The cluster pairs the two by these ids. Those of `flotta dev` belong to the name `1`.
"""

from __future__ import annotations

from typing import Final

OPERATOR: Final = "flotta-server"
"""The credential of the command line on the cluster's machines."""
_NODE_PREFIX: Final = "node-"


def node_id_of(name: str) -> str:
    return _NODE_PREFIX + name


def coordinator_id_of(name: str) -> str:
    return f"coordinator-{name}"


def machine_name_of(node_id: str) -> str:
    return node_id.removeprefix(_NODE_PREFIX)
