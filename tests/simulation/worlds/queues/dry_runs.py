"""Shows the state after each entry of a batch, which a machine applies in a few writes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from flotta_consensus.api import LogEntry
from flotta_replica.api import Row
from flotta_replica.codec import wire_of
from flotta_replica.machine import Machine
from flotta_replica.machine_header import Header
from flotta_replica.overlay import Layer
from flotta_storage.applier.runs import apply_run


class _LiveLayer(Layer):
    """With what the applier needs of a `LiveView`."""

    def due(self, low: bytes, high: bytes, end: bytes, limit: int) -> list[bytes]:
        return [key for key, _ in self.scan(low, high, limit=limit)]

    def stream(self, low: bytes, high: bytes, *, reverse: bool) -> Iterator[Row]:
        return self.scan(low, high, reverse=reverse)


def dry_run(machine: Machine, entries: Sequence[LogEntry]) -> Iterator[tuple[LogEntry, Layer, Any, Header]]:
    """Each entry with the rows after it, its result, and the header. The machine does not change."""
    registry = machine._registry
    header = machine._header
    before = _LiveLayer(machine.view())
    for entry in entries:
        after = _LiveLayer(machine.view())
        before.merge_into(after)
        kept = {key: before.get(key) for key in registry.kept_rows}
        if wire_of(entry.payload) in registry.bulk_wires:
            made = apply_run(before, kept, [entry.payload], header.revision_base + entry.index, header.group_time_ms)
            after.write(made.puts, made.deletes)
            after.notes += made.notes or ()
            results = made.results
            header = Header(entry.index, entry.term, made.now_ms, header.revision_base, header.members)
        else:
            overlay, results, header = machine._executor.execute(before, kept, header, [entry])
            overlay.merge_into(after)
        yield entry, after, results[0], header
        before = after
