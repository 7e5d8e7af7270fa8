"""One replica that applies transactions."""

from __future__ import annotations

from typing import Any

from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_proto.flotta.txn_pb2 import CommitResponse, Compare, Txn
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.writes import Write
from flotta_storage.txns.txn_command import TxnKind, TxnOutcome

from tests.harness.storage.kv_writes import encode_payload, encode_write
from tests.harness.storage.log_entries import txn_payload

NOW_MS = 1_700_000_000_000


class Shard:
    """One replica that applies entries."""

    def __init__(self, shard_count: int = 1) -> None:
        rows = new_shard_rows("t1-0", "t1", 0, shard_count)
        members = Members((1 << 32 | 1,))
        self.engine = SimEngine()
        self.machine = Machine.create(self.engine, "g", new_registry(), members=members, rows=rows)
        self.now_ms = NOW_MS

    def apply(self, *payloads: bytes) -> list[Any]:
        first = self.machine.applied_index() + 1
        entries = [LogEntry(first + at, 2, EntryKind.NORMAL, payload) for at, payload in enumerate(payloads)]
        return list(self.machine.apply_many(entries))

    def put(self, key: bytes, value: bytes, ttl_ms: int = 0) -> int:
        (result,) = self.apply(encode_payload(self.now_ms, encode_write(Write(key, value, ttl_ms=ttl_ms))))
        return int(result.version)

    def run(self, txn: Txn, request_id: str = "", epoch: int = 0) -> TxnOutcome:
        key = txn.compares[0].key if txn.compares else b"k"
        (outcome,) = self.apply(txn_payload(self.now_ms, epoch, key, request_id, txn.SerializeToString()))
        assert isinstance(outcome, TxnOutcome)
        return outcome

    def done(self, txn: Txn, request_id: str = "") -> CommitResponse:
        outcome = self.run(txn, request_id)
        assert outcome.kind is TxnKind.DONE, outcome
        return CommitResponse.FromString(outcome.encoded)

    def holds(self, **compare: Any) -> bool:
        return self.done(Txn(compares=[Compare(**compare)])).succeeded

    def rows(self) -> dict[bytes, bytes]:
        """All of the space, but for the machine's own."""
        return dict(self.machine.view().scan(b"n", None)) | dict(self.machine.view().scan(b"d", b"e"))
