"""Turns plain puts of a commit into the step `rewrite`. Pure.

A run buffers only plain puts, which its own reads and queries understand.
"""

from __future__ import annotations

from collections.abc import Container

from flotta_proto.flotta.txn_pb2 import PutStep, Txn


def with_rewrites(txn: Txn, keys: Container[bytes]) -> Txn:
    """A copy in which the puts of these keys keep the expiry time."""
    changed = Txn(compares=txn.compares)
    for step in txn.success:
        if step.put.key in keys:
            changed.success.add(rewrite=PutStep(key=step.put.key, value=step.put.value))
        else:
            changed.success.append(step)
    return changed
