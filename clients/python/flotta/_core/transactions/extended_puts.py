"""Turns plain puts of a commit into the steps `rewrite` and `put_unless`. Pure.

A run buffers only plain puts, which its own reads and queries understand.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from flotta_proto.flotta.txn_pb2 import Compare, PutStep, PutUnlessStep, Step, Txn


def with_rewrites(txn: Txn, keys: Container[bytes]) -> Txn:
    """A copy in which the puts of these keys keep the expiry time."""
    changed = Txn(compares=txn.compares)
    for step in txn.success:
        if step.put.key in keys:
            changed.success.add(rewrite=PutStep(key=step.put.key, value=step.put.value))
        else:
            changed.success.append(step)
    return changed


def with_optional_jobs(txn: Txn, enqueues: Iterable[Txn]) -> Txn:
    """A copy in which a taken deduplication key skips the puts of its job, and is no conflict. `enqueues` are parts of
    `txn`, with one job each."""
    changed = Txn()
    dedup_rows: dict[bytes, bytes] = {}  # by the key of each row of a job
    for enqueue in enqueues:
        body, *_, dedup = enqueue.success
        dedup_rows.update((step.put.key, dedup.put.key) for step in enqueue.success)
        # This always holds. As the first compare, it lets the queue's shard decide, which then takes no locks.
        changed.compares.add(key=body.put.key, target=Compare.VERSION)
    changed.compares.extend(compare for compare in txn.compares if compare.key not in dedup_rows)
    changed.success.extend(_unless(step, dedup_rows.get(step.put.key)) for step in txn.success)
    return changed


def _unless(step: Step, unless_key: bytes | None) -> Step:
    if unless_key is None:
        return step
    put = step.put
    return Step(put_unless=PutUnlessStep(key=put.key, value=put.value, ttl_ms=put.ttl_ms, unless_key=unless_key))
