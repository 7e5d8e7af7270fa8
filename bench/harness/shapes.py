"""The fields that real clients send besides a key and a value, so that a load generator can send the same requests.

A plain request has a key and a value. Each other shape is named after the client that sends it.

A request that depends on the state of its key is the only one for this key in its run, so its condition holds when it
arrives.
"""

from __future__ import annotations

import secrets
import time
import uuid
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal

import grpc
from flotta_proto.flotta import kv_pb2
from flotta_proto.flotta.kv_pb2_grpc import KvStub
from flotta_proto.kvdb import gateway_pb2 as pb

from bench.harness.generators import Work, dialect_of
from bench.harness.systems import Target

TTL_MS = 3_600_000
BATCH = 500
TIMEOUT_S = 30
CALLER = {"tenant_id": "dev", "principal": "bench"}

Fields = dict[str, Any]


@dataclass(frozen=True)
class Shape:
    """`fields`: the fields besides key and value, given the key's present state. `needs`: the state of each key before
    the run."""

    fields: Callable[[pb.GetResponse], Fields]
    needs: Literal["", "absent", "present", "known"] = ""


def request_id() -> str:
    """A request id like those of the SDK."""
    return f"flotta:{time.time_ns() // 1_000_000}:{secrets.token_hex(12)}"


def _with_id(**options: Any) -> Callable[[pb.GetResponse], Fields]:
    """A write of the SDK."""
    return lambda _: {"ctx": {"request_id": request_id()}, "options": {"require_idempotency": True, **options}}


def _kvdb_id() -> Fields:
    return {"request_id": str(uuid.uuid4())}


def _of_caller(_: pb.GetResponse) -> Fields:
    """A request of KvDB's clients."""
    return {"ctx": {**_kvdb_id(), **CALLER}}


def _of_k6(_: pb.GetResponse) -> Fields:
    """A put of KvDB's k6 script."""
    options = {"durability": "WAL_SYNC", "require_idempotency": True}
    return {"ctx": {**_kvdb_id(), **CALLER}, "options": options}


SHAPES: dict[tuple[str, str], Shape] = {
    ("put", "KvDB"): Shape(_of_caller),
    ("put", "KvDB k6"): Shape(_of_k6),
    ("put", "SDK"): Shape(_with_id()),
    ("put", "SDK ttl"): Shape(_with_id(ttl_ms=str(TTL_MS))),
    ("put", "SDK if_absent"): Shape(_with_id(if_not_exists=True), "absent"),
    ("put", "SDK if_version"): Shape(
        lambda known: _with_id(if_version_equals=str(known.kv.version))(known),
        "known",
    ),
    ("delete", "SDK"): Shape(_with_id(), "present"),
}


def prepared(target: Target, work: Work) -> Work:
    """The work with a request for each call; plain work stays as it is."""
    if not work.shape:
        return work
    shape = SHAPES[work.operation, work.shape]
    keys = [work.keys[number % len(work.keys)] for number in range(work.calls)]
    known = dict.fromkeys(keys, pb.GetResponse())
    if shape.needs:
        if len(known) < len(keys):
            raise SystemExit(
                f"error: {len(keys)} calls of {work.shape!r} need {len(keys)} different keys, but there are only "
                f"{len(known)}"
            )
        if shape.needs == "absent":
            _batches(target, [kv_pb2.BatchItem(delete=pb.DeleteRequest(key=key)) for key in keys])
        elif shape.needs == "present":
            _batches(target, [kv_pb2.BatchItem(put=pb.PutRequest(key=key, value=work.value)) for key in keys])
        else:
            looks = [kv_pb2.BatchItem(get=pb.GetRequest(key=key, head_only=True)) for key in keys]
            known = {key: found.get for key, found in zip(keys, _batches(target, looks), strict=True)}
    plain = dialect_of(target.speaks, work.operation, 1)
    return replace(work, bodies=[{**plain.json_request([key], work.value), **shape.fields(known[key])} for key in keys])


def _batches(target: Target, items: Sequence[kv_pb2.BatchItem]) -> list[kv_pb2.BatchResult]:
    """The result of each item. SystemExit if one fails."""
    found: list[kv_pb2.BatchResult] = []
    metadata = (("authorization", f"Bearer {target.token}"),) if target.token else ()
    with grpc.insecure_channel(target.address) as channel:
        stub = KvStub(channel)
        for start in range(0, len(items), BATCH):
            request = kv_pb2.BatchRequest(items=items[start : start + BATCH])
            found += stub.Batch(request, timeout=TIMEOUT_S, metadata=metadata).results
    for result in found:
        status = getattr(result, str(result.WhichOneof("response"))).status
        if status.code not in (pb.Status.OK, pb.Status.NOT_FOUND):
            raise SystemExit(f"error: {target.name} refused to prepare the keys: {status.message}")
    return found
