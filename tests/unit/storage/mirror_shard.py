"""A shard in memory that applies the steps of a mirror."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_proto.flotta.mirror_pb2 import Step
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.mirror_progress import MirrorProgress, decode_progress
from flotta_storage.core.noted_changes import NotedChange
from flotta_storage.core.rows import value_of
from flotta_storage.core.shard_state import Stage, decode_state, encode_state
from flotta_storage.core.writes import Write
from flotta_storage.mirrors.mirror_command import StepKind, begin_payload, mirror_payload

from tests.harness.storage.kv_writes import encode_payload, encode_write

NOW_MS = 1_700_000_000_000
BASE = 1_000_000


class Shard:
    """`notes`: the notes passed to its history."""

    def __init__(
        self, stage: Stage = Stage.SERVES, *, shard_count: int = 1, begun: bool = True, also: Sequence[Any] = ()
    ) -> None:
        ((key, found),) = new_shard_rows("t1-0", "t1", 0, shard_count)
        rows = [(key, encode_state(replace(decode_state(found), stage=stage))), *also]
        self.engine = SimEngine()
        self.machine = Machine.create(
            self.engine, "g", new_registry(), members=Members((1,)), rows=rows, revision_base=BASE
        )
        self.machine.record(self)
        self.notes: list[NotedChange] = []
        self.now_ms = NOW_MS
        if begun:
            self.apply(begin_payload(1))

    def applied(self, notes: Sequence[NotedChange]) -> None:
        self.notes += notes

    def applied_in_bulk(self, *_: object) -> None: ...

    def replaced(self) -> None: ...

    def apply(self, *payloads: bytes) -> list[Any]:
        first = self.machine.applied_index() + 1
        entries = [LogEntry(index, 2, EntryKind.NORMAL, payload) for index, payload in enumerate(payloads, start=first)]
        return list(self.machine.apply_many(entries))

    def take(self, *steps: Step, epoch: int = 1) -> StepKind:
        """The outcome of the last one."""
        payloads = [mirror_payload(self.now_ms, epoch, one.SerializeToString()) for one in steps]
        kind = self.apply(*payloads)[-1].kind
        assert isinstance(kind, StepKind)
        return kind

    def put(self, *names: bytes, value: bytes = b"v", ttl_ms: int = 0) -> None:
        writes = [encode_write(Write(key, value, ttl_ms=ttl_ms)) for key in names]
        self.apply(*(encode_payload(self.now_ms, write) for write in writes))

    def progress(self) -> MirrorProgress | None:
        found, state = self.machine.kept_row(keys.MIRROR_KEY), self.machine.kept_row(keys.SHARD_KEY)
        assert state is not None
        return None if found is None else decode_progress(found, decode_state(state).shard_count)

    def rows(self) -> dict[bytes, bytes]:
        return {key[1:]: value_of(raw) for key, raw in self.machine.view().scan(keys.DATA_PREFIX, keys.DATA_END)}

    def indexed(self) -> list[tuple[int, bytes]]:
        found = self.machine.view().scan(keys.EXPIRY_PREFIX, keys.EXPIRY_END)
        return [keys.split_expiry_key(key) for key, _ in found]


def names(prefix: bytes, count: int) -> list[bytes]:
    return [prefix + b"%05d" % number for number in range(count)]
