"""Makes a delivery its job's last, for work that must not run twice.

The held marker then has no attempts left, so the job is dead if its lease ends. A redrive restores them.
"""

from __future__ import annotations

from typing import Any

from flotta_cluster.queues.queue_txns import rewrite_txn, without_attempts

from flotta._async.commits.transactions import commit
from flotta._async.queues.jobs import AsyncJob, hold_of, keeper_of
from flotta._async.queues.queue_calls import read_rows


async def spend_attempts(job: AsyncJob[Any]) -> bool:
    """Returns whether the job is still held, so that its work may start. After an error, it can be called again."""
    keeper = keeper_of(job)
    hold = hold_of(job)
    marker = without_attempts(hold.marker)
    value = marker.SerializeToString()
    calls = keeper.calls.continued()
    attempts = calls.attempts(None)
    with keeper.lock:
        hold.is_rewritten = True
    response = await commit(calls, rewrite_txn(hold.key, hold.version, value), attempts)
    version = response.version
    if not response.succeeded:  # perhaps because an earlier call has succeeded
        row = (await read_rows(calls, [hold.key], attempts)).get(hold.key)
        if row is None or row.value != value:
            return False
        version = row.version
    with keeper.lock:
        keeper.ledger.note_rewrite(hold, version)
        if not job.is_held:  # it keeps the earlier marker, so a release restores the attempts
            return False
        hold.marker = marker
        return True
