"""Checks of requests about queues. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from flotta_proto.flotta.queues_pb2 import TakeRequest
from flotta_proto.flotta.txn_pb2 import Compare, Step, Txn

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import (
    CONSUMER,
    MARKER_BYTES_MAX,
    TAKE_JOBS_MAX,
    RowKind,
    job_id_of,
    queue_name_fault,
    row_kind,
    without_queue_prefix,
)
from flotta_cluster.queues.limits import SETTING_BYTES_MAX

_UNHELD_MARKERS: Final = (RowKind.READY, RowKind.WAITING, RowKind.RANKED, RowKind.DEAD, RowKind.BLOCKED)


def check_take(take: TakeRequest) -> None:
    if fault := queue_name_fault(take.queue):
        raise InvalidArgument(f"queue {fault}")
    if not CONSUMER.fullmatch(take.consumer):
        raise InvalidArgument("consumer must have 1 to 100 ASCII letters, digits or characters of _.:@-")
    if take.jobs_max > TAKE_JOBS_MAX:
        raise InvalidArgument(f"jobs_max is {take.jobs_max}; the limit is {TAKE_JOBS_MAX}")


def only_consumes(txn: Txn) -> bool:
    """Whether it writes no rows except leases, limits, and markers that replace others. A nearly full disk accepts
    those, so that consumers can empty it."""
    existing = {
        compare.key
        for compare in txn.compares
        if compare.version and compare == Compare(key=compare.key, target=Compare.VERSION, version=compare.version)
    }
    return _only_consume(txn.success, existing) and _only_consume(txn.failure, set())


def _only_consume(steps: Sequence[Step], existing: set[bytes]) -> bool:
    deleted_ids = {job_id_of(step.delete.key) for step in steps} - {""}
    for step in steps:
        if step.WhichOneof("step") in ("get", "delete"):
            continue
        kind = row_kind(without_queue_prefix(step.put.key or step.touch.key))
        is_lease = kind == RowKind.LEASE and not step.put.value and (step.put.ttl_ms or step.touch.ttl_ms)
        is_moved = kind in _UNHELD_MARKERS and job_id_of(step.put.key) in deleted_ids
        is_rewritten = kind == RowKind.HELD and step.put.key in existing
        is_marker = (is_moved or is_rewritten) and len(step.put.value) <= MARKER_BYTES_MAX
        is_limit = kind in (RowKind.SETTING, RowKind.METER) and len(step.put.value) <= SETTING_BYTES_MAX
        if not (is_lease or is_limit or is_marker):
            return False
    return True
