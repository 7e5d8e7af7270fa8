"""Deletes lists of keys, for `delete_many` and for the steps of `delete_range`."""

from __future__ import annotations

from operator import attrgetter

from flotta_proto.flotta.txn_pb2 import Txn

from flotta._async.calls import AsyncCalls
from flotta._async.commits.batch_writer import AsyncBatchWriter
from flotta._core.batch_plan import BatchLimits, Keys
from flotta.models import Duration

LIMITS = BatchLimits()
_COUNT = attrgetter("count")


class AsyncKeyDeleter:
    """The deletions of one call. `deleted` counts the keys that existed."""

    def __init__(self, calls: AsyncCalls, timeout_ms: Duration | None) -> None:
        self._writer = AsyncBatchWriter(calls, timeout_ms, limits=LIMITS)
        self.deleted = 0

    async def delete(self, keys: Keys) -> None:
        """Delete distinct keys."""
        async for outcome in self._writer.write(keys, _txn_of):
            if outcome.error is None:
                self.deleted += sum(map(_COUNT, outcome.response.results))
            else:
                self._writer.fail(outcome.error)


async def delete_many(calls: AsyncCalls, keys: Keys, timeout_ms: Duration | None) -> int:
    """Returns how many of the keys existed."""
    deleter = AsyncKeyDeleter(calls, timeout_ms)
    try:
        await deleter.delete(list(dict.fromkeys(keys)))
    finally:
        if calls.session is not None:  # a commit reports no revision, and on a mirror its version is the source's
            for key in keys:
                calls.session.forget(key)
    return deleter.deleted


def _txn_of(keys: Keys) -> Txn:
    txn = Txn()
    add_step = txn.success.add
    for key in keys:
        add_step().delete.key = key
    return txn
