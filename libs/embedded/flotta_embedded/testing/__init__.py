"""A simulated cluster in one thread, for tests of programs that embed a database: see `Cluster`.

Production code runs here over a simulated host, engine, network and disk. Every random choice comes from a named stream
of the seed, and every delay is an event of one virtual clock. No real clock, disk or network is read. So a seed always
gives the same run, and a failing one can be replayed step by step.

Flotta's own simulators are built from the same parts.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from flotta_embedded.testing.cluster import Cluster
    from flotta_embedded.testing.database_node import NodeDatabase
    from flotta_embedded.testing.engine import SimEngine, SimFrozenView, SimView

__all__ = ["Cluster", "NodeDatabase", "SimEngine", "SimFrozenView", "SimView"]

_PLACES = {"Cluster": "cluster", "NodeDatabase": "database_node"}


def __getattr__(name: str) -> Any:
    """Imports each name when it is first used, because the engine alone needs little."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_PLACES.get(name, 'engine')}"), name)
