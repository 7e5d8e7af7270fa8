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
        self._session = calls.session
        self.deleted = 0

    async def delete(self, keys: Keys) -> None:
        """Delete distinct keys."""
        async for _, batch, response, error in self._writer.write(keys, _txn_of):
            if error is not None:
                self._writer.fail(error)
                continue
            self.deleted += sum(map(_COUNT, response.results))
            if self._session is not None:
                self._session.note_revision(batch[0], response.status.shard_id, response.shard_count, response.version)


async def delete_many(calls: AsyncCalls, keys: Keys, timeout_ms: Duration | None) -> int:
    """Returns how many of the keys existed."""
    deleter = AsyncKeyDeleter(calls, timeout_ms)
    try:
        await deleter.delete(list(dict.fromkeys(keys)))
    except BaseException:
        if calls.session is not None:  # a commit without an answer may have been done
            for key in keys:
                calls.session.forget(key)
        raise
    return deleter.deleted


def _txn_of(keys: Keys) -> Txn:
    txn = Txn()
    add_step = txn.success.add
    for key in keys:
        add_step().delete.key = key
    return txn
