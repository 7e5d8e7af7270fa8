"""The commands of a shard, with the model in place of the applier."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from flotta_replica.api import Command, Overlay
from flotta_replica.registry import Registry
from flotta_storage.command_registry import COMMANDS, new_registry, one_by_one
from flotta_storage.core.log_commands import LogCommand
from flotta_storage.indexes.maintenance import with_indexes

from tests.harness.storage.model.home import decide
from tests.harness.storage.model.parts import finish, prepare
from tests.harness.storage.model.takes import apply_take
from tests.harness.storage.model.txns import apply_txns
from tests.harness.storage.model.writes import apply_writes


def model_registry() -> Registry:
    """It applies each entry alone, and checks each against the indexes."""
    registry = new_registry()
    registry.bulk_wires = frozenset()
    for command in COMMANDS:
        if command.handler is None:
            registry.vector(command.name, version=command.version)(one_by_one(_applier_of(command)))
    return registry


def _applier_of(command: LogCommand) -> Callable[[Overlay, Command], Any]:
    handlers: dict[str, Callable[[Overlay, Sequence[Command]], list[Any]]] = {
        "kv.write": apply_writes,
        "kv.txn": apply_txns,
        "kv.take": one_by_one(apply_take),
        "kv.prepare": one_by_one(partial(prepare, version=command.version)),
        "kv.decide": one_by_one(partial(decide, version=command.version)),
        "kv.finish": one_by_one(finish),
    }
    handler = with_indexes(command, handlers[command.name])
    return lambda overlay, entry: handler(overlay, [entry])[0]
