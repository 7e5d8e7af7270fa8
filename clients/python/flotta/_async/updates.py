"""`update`: read, change and write one key atomically, and keep its TTL.

A write can only give a TTL, not an expiry time. So the time that is left is computed from the shard's clock, which is
exact within the difference of two requests' latencies. A process remembers the expiry time that it aimed at, so that
this error does not add up over its updates of one key.
"""

from __future__ import annotations

import copy
import os
import time
from collections.abc import Callable
from typing import Any

from flotta_proto.flotta import txn_pb2 as pb

from flotta._async import transactions
from flotta._async.calls import AsyncCalls
from flotta._async.transact import AsyncTransaction, transact
from flotta._core import arguments
from flotta._core.messages import raise_unless_ok
from flotta._core.retries import nothing_written
from flotta.models import Data, Duration

REMEMBERED_KEYS = 1_000
DRIFT_MS_MAX = 50
PROBES_MAX = 2


async def update(
    calls: AsyncCalls,
    key: Data,
    function: Callable[[Any], Any],
    default: Any,
    ttl_ms: Duration | None,
    timeout_ms: Duration | None,
) -> Any:
    name, ttl = arguments.one_key(key), None if ttl_ms is None else arguments.ttl_ms(ttl_ms)
    arguments.callback("function", function, "that takes the value and returns a new one")
    expiries = calls.cluster.expiries

    async def change(t: AsyncTransaction[Any]) -> Any:
        entry = await t.get(name)
        if entry is None and default is None:
            return None
        value = function(copy.deepcopy(default) if entry is None else entry.value)
        data, left_ms = calls.encode(name, value), ttl or 0
        if ttl is None and entry is not None and entry.expire_time_ms:
            expiry_ms = _aimed_expiry_ms(expiries, (calls.table, name, entry.create_time_ms), entry.expire_time_ms)
            left_ms = max(1, expiry_ms - await _shard_time_ms(calls, t, name))
        t._write(name, pb.Step(put=pb.PutStep(key=name, value=data, ttl_ms=left_ms)))
        return data if calls.values is None else value

    return await transact(calls, change, timeout_ms)


def _aimed_expiry_ms(expiries: dict[object, int], row: object, stored_ms: int) -> int:
    """The expiry time that this process first saw, unless the row has been given another TTL since."""
    if abs((aimed_ms := expiries.get(row, 0)) - stored_ms) <= DRIFT_MS_MAX:
        return aimed_ms
    if len(expiries) >= REMEMBERED_KEYS:
        expiries.clear()
    expiries[row] = stored_ms
    return stored_ms


async def _shard_time_ms(calls: AsyncCalls, t: AsyncTransaction[Any], key: bytes) -> int:
    """The shard's time when a request that is sent now will arrive. A shard reports it only to requests with an id."""
    request = pb.CommitRequest(
        table=calls.table, txn=pb.Txn(success=[pb.Step(get=pb.GetStep(key=key, keys_only=True))])
    )
    for _ in range(PROBES_MAX):  # after a slow answer it is not known when the shard looked at its clock
        request.ctx.request_id, sent_s = os.urandom(12).hex(), time.monotonic()
        with nothing_written():
            response = await transactions.until_known(
                calls, transactions.COMMIT, request, t._new_attempts(), writes=False
            )
        raise_unless_ok(response.status)
        if (took_ms := round((time.monotonic() - sent_s) * 1000)) <= DRIFT_MS_MAX:
            break
    return int(response.time_ms) + min(took_ms, DRIFT_MS_MAX)
