"""Runs of transactions and takes have the same results, rows and history notes in the native code as in Python."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random

import pytest
from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.requests.txn_checks import point_keys
from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_embedded.testing import SimEngine
from flotta_proto.flotta.take_entry_pb2 import MarkerMove, TakeEntry
from flotta_proto.flotta.txn_pb2 import Compare, Txn
from flotta_replica.dedup import row_key
from flotta_replica.machine import Machine
from flotta_storage.command_registry import new_registry
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.dedup import SKEW_MS
from flotta_storage.core.rows import header_of
from flotta_storage.core.shard_state import Stage, decode_state, encode_state
from flotta_storage.core.timed_ids import PROMPT_MS
from flotta_storage.queues.take_command import take_payload
from flotta_storage.txns.txn_command import txn_payload
from flotta_storage.txns.txn_runs import apply_txn_runs

pytestmark = pytest.mark.slow

START_MS = 1_700_000_000_000
OWN = QueueKeys("a")  # in shard 0 of 2
FOREIGN = QueueKeys("b")
LEASES = [OWN.lease(name) for name in "xyz"]
MARKERS = [OWN.ready(name) for name in "123456"] + [OWN.held("x", name) for name in "123456"]


class Notes(list):
    def applied(self, notes) -> None:
        self.extend(notes)


class Shard:
    def __init__(self, *, is_native: bool, **state_changes) -> None:
        registry = new_registry()
        if not is_native:
            registry.bulk_handlers.clear()
        rows = dict(new_shard_rows("g1-0", "g1", 0, 2))
        state = replace(decode_state(rows[keys.SHARD_KEY]), has_timed_ids=True)
        rows[keys.SHARD_KEY] = encode_state(replace(state, **state_changes))
        self.machine = Machine.create(SimEngine(), "g", registry, members=Members((1 << 32 | 1,)), rows=rows.items())
        self.notes = Notes()
        self.machine.record(self.notes)

    def apply(self, payloads: list[bytes]) -> list[object]:
        first = self.machine.applied_index() + 1
        entries = [LogEntry(index, 2, EntryKind.NORMAL, payload) for index, payload in enumerate(payloads, first)]
        return list(self.machine.apply_many(entries))

    def rows(self) -> list[tuple[bytes, bytes]]:
        return list(self.machine.view().scan(b"", None))

    def version(self, key: bytes) -> int:
        row = self.machine.view().get(keys.data_key(key))
        return 0 if row is None else header_of(row).version

    def run_natively(self, payloads: list[bytes], ledger: bytes | None = None):
        """Without changing the shard."""
        machine = self.machine
        kept = {keys.SHARD_KEY: machine.kept_row(keys.SHARD_KEY), keys.LEDGER_KEY: ledger}
        return apply_txn_runs(machine.view(), kept, payloads, machine.applied_index() + 1, machine.group_time_ms())


class Workload:
    """Entries that mostly succeed on the shard's present rows. Each kind of exception is rare."""

    def __init__(self, seed: int, shard: Shard) -> None:
        self._rng = Random(seed)
        self._shard = shard
        self._now_ms = START_MS
        self._sent: list[bytes] = []

    def next_payload(self) -> bytes:
        rng = self._rng
        self._now_ms += rng.choice((-1, 0, 1, 2))
        if self._sent and self._rarely():
            return rng.choice(self._sent[-20:])
        self._sent.append(self._take() if rng.random() < 0.4 else self._txn())
        return self._sent[-1]

    def _rarely(self) -> bool:
        return self._rng.random() < 0.025

    def _request_id(self) -> str:
        unique = self._rng.randbytes(4).hex()
        if not self._rarely():
            return self._rng.choice(("", f"flotta:{self._now_ms}:{unique}", f"flotta:{self._now_ms - 5}:{unique}"))
        first_ms = self._now_ms + self._rng.choice((-PROMPT_MS, -2 * PROMPT_MS, 2 * SKEW_MS, -100 * SKEW_MS))
        return self._rng.choice((unique, f"flotta:{first_ms}:{unique}"))

    def _txn(self) -> bytes:
        rng = self._rng
        txn = Txn()
        for key in rng.sample(MARKERS, rng.randrange(1, 3)):
            if rng.random() < 0.3:
                version = self._shard.version(key) + (rng.random() < 0.3)
                txn.compares.add(key=key, target=Compare.VERSION, version=version)
            if rng.random() < 0.6:
                txn.success.add(delete={"key": key})
            else:
                txn.success.add(put={"key": key, "value": rng.randbytes(2), "ttl_ms": rng.choice((0,) * 8 + (2, 50))})
        if rng.random() < 0.4:
            txn.success.add(put={"key": rng.choice(LEASES), "ttl_ms": rng.choice((0, 1, 100, 100, 100))})
        if self._rarely():
            txn.success.add(put={"key": FOREIGN.ready("1")})
        epoch = rng.choice((0, 2)) if self._rarely() else 1
        return txn_payload(self._now_ms, epoch, next(point_keys(txn), b""), self._request_id(), txn.SerializeToString())

    def _take(self) -> bytes:
        rng = self._rng
        entry = TakeEntry(prefix=FOREIGN.prefix if self._rarely() else OWN.prefix)
        markers = rng.sample(MARKERS, len(MARKERS))
        sources = [key for key in markers if self._shard.version(key)]
        targets = [key for key in markers if key not in sources]
        moves = [self._move(source, target) for source, target in zip(sources, targets, strict=False)]
        for lease in rng.sample(LEASES, rng.randrange(1, 3)):
            granted = [moves.pop() for _ in range(min(len(moves), rng.randrange(1, 3)))]
            entry.grants.add(lease=lease, request_id=self._request_id().encode(), moves=granted)
        if moves and self._rarely():
            entry.upkeep.append(moves.pop())
        if self._rarely():
            entry.grants.append(entry.grants[0])
        return take_payload(self._now_ms, entry)

    def _move(self, source: bytes, target: bytes) -> MarkerMove:
        move = MarkerMove(job_id=source[-1:], source=source, target=target, marker=self._rng.randbytes(2))
        move.version = self._shard.version(source)
        if self._rarely():
            move.version = self._rng.choice((0, move.version + 1))
        if self._rarely():
            field = self._rng.choice(("source", "target", "target", "must_be_absent", "dedup_to_free", "pointer"))
            setattr(move, field, self._rng.choice(MARKERS + LEASES))
        return move


@pytest.mark.parametrize("seed", range(3))
def test_the_native_code_does_what_python_does(seed: int) -> None:
    python = Shard(is_native=False)
    native = Shard(is_native=True)
    workload = Workload(seed, python)
    rng = Random(seed)
    seen = Counter[str]()
    for _ in range(700):
        payloads = []
        results = []
        for _ in range(rng.choice((1, 1, 2, 3, 6))):
            payloads.append(workload.next_payload())
            results += python.apply(payloads[-1:])
        if native.run_natively(payloads) is None:
            seen["declined"] += 1
        else:
            seen.update("take" if isinstance(result, list) else "txn" for result in results)
            seen["run"] += len(payloads) > 1
        assert native.apply(payloads) == results
        assert native.rows() == python.rows()
        assert native.notes == python.notes
        native.notes.clear()
        python.notes.clear()
    assert min(seen[kind] for kind in ("declined", "take", "txn", "run")) > 50, seen


def single_step(**step) -> bytes:
    return txn_payload(START_MS, 1, MARKERS[0], "", Txn(success=[step]).SerializeToString())


PUT = single_step(put={"key": MARKERS[0]})
DELETE = single_step(delete={"key": MARKERS[0]})


def test_only_stored_rows_get_tombstones() -> None:
    shard = Shard(is_native=True)
    assert shard.run_natively([PUT, DELETE]).deletes == []
    shard.apply([PUT])
    assert shard.run_natively([DELETE, PUT, DELETE]).deletes == [keys.data_key(MARKERS[0])]


@pytest.mark.parametrize("is_take", [False, True])
def test_a_retry_of_an_indexed_id_is_left_to_python(is_take: bool) -> None:
    request_id = f"flotta:{START_MS}:x"
    shard = Shard(is_native=True)
    shard.apply([PUT, single_step(put={"key": LEASES[0]})])
    move = MarkerMove(job_id=b"1", source=MARKERS[0], version=shard.version(MARKERS[0]), target=MARKERS[1])
    grant = {"lease": LEASES[0], "request_id": request_id.encode(), "moves": [move]}
    take = take_payload(START_MS, TakeEntry(prefix=OWN.prefix, grants=[grant]))
    txn = txn_payload(
        START_MS, 1, LEASES[0], request_id, Txn(success=[{"put": {"key": LEASES[0]}}]).SerializeToString()
    )
    payload = take if is_take else txn
    assert shard.run_natively([payload]) is not None
    shard.machine._engine.write(shard.machine._space, [(row_key(b"g1", LEASES[0], request_id.encode()), b"record")], [])
    assert shard.run_natively([payload]) is None


@pytest.mark.parametrize("state", [{"has_timed_ids": False}, {"stage": Stage.SOURCE}, {"stage": Stage.SEALED}])
def test_other_shards_are_left_to_python(state: dict) -> None:
    assert Shard(is_native=True, **state).run_natively([PUT]) is None


def test_shards_with_locks_are_left_to_python() -> None:
    shard = Shard(is_native=True)
    without_parts = bytes(24)
    assert shard.run_natively([PUT], without_parts) is not None
    assert shard.run_natively([PUT], without_parts + bytes(29)) is None
