"""Two replicas of a shard: one with the model, and one with the applier."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence
from typing import Any

from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_replica.api import Row
from flotta_replica.codec import HEAD
from flotta_replica.machine import Machine
from flotta_replica.registry import Registry
from flotta_storage.command_registry import new_registry
from flotta_storage.core.keys import LEDGER_KEY, SHARD_KEY, data_key
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.rows import encode_row
from flotta_storage.core.writes import decode_write

from tests.harness.storage.log_commands import decode_command
from tests.harness.storage.model.registry import model_registry

MEMBERS = Members((1, 2, 3))


class Notes(list[Any]):
    """A recorder that expands runs of writes, as a reader of the history does."""

    def applied(self, notes: Sequence[Any]) -> None:
        self.extend(notes)

    def replaced(self) -> None:
        self.clear()

    def applied_in_bulk(self, revision: int, now_ms: int, payloads: Sequence[bytes], results: Any) -> None:
        for position, (payload, create_ms) in enumerate(zip(payloads, array("Q", results.created_ms), strict=True)):
            now_ms = max(now_ms, HEAD.unpack_from(payload)[1])
            if position not in results.others:
                write = decode_write(decode_command(payload).args)
                expire_ms = write.ttl_ms and now_ms + write.ttl_ms
                row = (
                    None if write.delete else encode_row(revision + position, create_ms, now_ms, expire_ms, write.value)
                )
                self.append(NotedChange(revision + position, now_ms, ((data_key(write.key), row),)))


class ShardPair:
    """The model applies each entry when it is added. The applier gets them as one batch, at the next `compare`."""

    def __init__(self, rows: Iterable[Row]) -> None:
        rows = list(rows)
        self.model, self._model_notes = _machine(model_registry(), rows)
        self.applier, self._applier_notes = _machine(new_registry(), rows)
        self._entries: list[LogEntry] = []
        self._results: list[Any] = []

    def add(self, payload: bytes, members: Members | None = None) -> Any:
        """Returns the model's result."""
        kind = EntryKind.NORMAL if members is None else EntryKind.CONF
        self._entries.append(LogEntry(self.model.applied_index() + 1, 1, kind, payload, members))
        self._results += self.model.apply_many(self._entries[-1:])
        return self._results[-1]

    def compare(self) -> None:
        assert list(self.applier.apply_many(self._entries)) == self._results
        assert dict(self.applier.view().scan(b"", None)) == dict(self.model.view().scan(b"", None))
        assert self._applier_notes == self._model_notes
        for key in (LEDGER_KEY, SHARD_KEY):
            assert self.applier.kept_row(key) == self.model.kept_row(key)
        for seen in (self._entries, self._results, self._applier_notes, self._model_notes):
            seen.clear()

    def apply(self, *payloads: bytes) -> list[Any]:
        """One batch, on both replicas."""
        results = [self.add(payload) for payload in payloads]
        self.compare()
        return results


def _machine(registry: Registry, rows: list[Row]) -> tuple[Machine, Notes]:
    machine = Machine.create(SimEngine(), "g", registry, members=MEMBERS, revision_base=7, rows=rows)
    notes = Notes()
    machine.record(notes)
    return machine, notes
