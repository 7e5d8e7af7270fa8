"""Draws log entries of every kind that changes the rows of a shard, valid or not."""

from __future__ import annotations

import random
from typing import Any, Final

from flotta_proto.flotta.calls_pb2 import CallRound
from flotta_proto.flotta.mirror_pb2 import Progress
from flotta_proto.flotta.mirror_pb2 import Step as MirrorStep
from flotta_proto.flotta.txn_pb2 import AddStep, Compare, DeleteStep, PutStep, Step, TouchStep, Txn
from flotta_proto.flotta.watch_pb2 import Range, Row
from flotta_runtime.saved_rows import SavedRow, encode_row
from flotta_storage.backups.restored_rows import load_payload
from flotta_storage.calls.calls_command import calls_payload
from flotta_storage.core.keys import MIRROR_KEY
from flotta_storage.core.mirror_progress import NOTHING_COPIED, encode_progress
from flotta_storage.core.shard_state import ShardState
from flotta_storage.core.writes import Write
from flotta_storage.deletion.clear_command import clear_payload
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.mirrors.mirror_command import mirror_payload

from tests.harness.storage.kv_writes import encode_payload, encode_write, fingerprint
from tests.harness.storage.log_entries import txn_payload

NAMES: Final = [b"%d" % number for number in range(12)]
KINDS: Final = ["write"] * 8 + ["txn"] * 4 + ["calls", "load", "expire", "expire", "clear", "mirror", "time"]
OF_MIRROR: Final = (MIRROR_KEY, encode_progress(NOTHING_COPIED, 1))
"""A shard that begins with this row takes steps of mirrors, although clients write to it."""


def write_entry(now_ms: int, epoch: int, key: bytes, value: bytes = b"v", **more: Any) -> bytes:
    write = Write(key, value, epoch=epoch, **more)
    if write.request_id:
        write = write._replace(fingerprint=fingerprint(write))
    return encode_payload(now_ms, encode_write(write))


def draw_entry(rng: random.Random, state: ShardState, now_ms: int, revision: int) -> bytes:
    """An entry for a shard with this record and revision. Its keys are among `NAMES`, so that entries meet."""
    epoch, owned = state.epoch, [name for name, is_own in zip(NAMES, state.own(NAMES), strict=True) if is_own]
    if not owned:  # a sealed shard
        return write_entry(now_ms, epoch, rng.choice(NAMES))
    kind = rng.choice(KINDS)
    if kind == "write":
        return write_entry(
            now_ms,
            rng.choice([epoch, epoch, epoch, 0, epoch + 1]),
            rng.choice(owned),
            rng.choice([b"", b"1", b"22"]),
            delete=rng.random() < 0.3,
            ttl_ms=rng.choice([0, 0, 5, 50]),
            if_version_equals=rng.choice([0, 0, 0, revision]),
            if_not_exists=rng.random() < 0.1,
            request_id=rng.choice([b"", b"", b"a", b"b"]),
        )
    if kind == "txn":
        compares = [Compare(key=rng.choice(owned), target=Compare.EXISTS)] if rng.random() < 0.3 else []
        txn = Txn(compares=compares, success=[_step(rng, name) for name in rng.choices(owned, k=4)])
        return txn_payload(now_ms, epoch, owned[0], rng.choice(["", "a"]), txn.SerializeToString())
    if kind == "calls":
        put, deleted = rng.sample(owned, 2), rng.sample(owned, 2)
        return calls_payload(now_ms, CallRound(epoch=epoch, put=put, values=[b"c1", b"c2"], deleted=deleted))
    if kind == "load":
        names = sorted(set(rng.choices(owned, k=2)))
        rows = [SavedRow(name, b"old", 3, 1, 2, rng.choice([0, now_ms + 9])) for name in names]
        return load_payload(now_ms, b"".join(map(encode_row, rows)))
    if kind == "clear":
        start = rng.choice(NAMES)
        return clear_payload(now_ms, epoch, start, rng.choice([b"", start + b"\xff"]))
    if kind == "mirror":
        return mirror_payload(now_ms, epoch, _mirror_step(rng, owned, now_ms, revision).SerializeToString())
    return expire_payload(now_ms, 0 if kind == "time" else rng.choice([1, 4096]), careful=True)


def _mirror_step(rng: random.Random, owned: list[bytes], now_ms: int, revision: int) -> MirrorStep:
    """Each step begins a copy of its own, so it lands wherever the shard is."""
    copy = revision & 0xFFFF_FFFF
    rows = [
        Row(key=name, deleted=True)
        if rng.random() < 0.3
        else Row(
            key=name,
            value=rng.choice([b"", b"m"]),
            version=rng.choice([3, revision]),
            create_time_ms=1,
            update_time_ms=rng.choice([2, now_ms + 3]),
            expire_time_ms=rng.choice([0, 0, now_ms + 7]),
        )
        for name in rng.choices(owned, k=rng.randrange(4))
    ]
    start = rng.choice(NAMES)
    cleared = Range(start=start, end=rng.choice([b"", start + b"\xff"])) if rng.random() < 0.6 else None
    return MirrorStep(before=Progress(copy=copy), after=Progress(copy=copy), cleared=cleared, rows=rows)


def _step(rng: random.Random, name: bytes) -> Step:
    return rng.choice(
        [
            Step(put=PutStep(key=name, value=b"t", ttl_ms=rng.choice([0, 5]))),
            Step(delete=DeleteStep(key=name)),
            Step(delete=DeleteStep(key=name, range_end=name + b"z")),
            Step(add=AddStep(key=name, number=1)),
            Step(touch=TouchStep(key=name, ttl_ms=9)),
        ]
    )
