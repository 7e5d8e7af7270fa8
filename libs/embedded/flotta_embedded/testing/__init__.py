"""A simulated cluster in one thread, for tests of programs that embed a database: see `Cluster`."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from flotta_sim.engine import SimEngine, SimFrozenView, SimView

    from flotta_embedded.testing.cluster import Cluster
    from flotta_embedded.testing.database_node import NodeDatabase

__all__ = ["Cluster", "NodeDatabase", "SimEngine", "SimFrozenView", "SimView"]

_MODULES = {"Cluster": ".cluster", "NodeDatabase": ".database_node"}


def __getattr__(name: str) -> Any:
    """Imports each name when it is first used, because the engine alone needs little."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MODULES.get(name, "flotta_sim.engine"), __name__), name)
