"""Sends the writes of `flotta table undo` to the live table, as conditional commits of many rows."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from functools import cached_property, partial
from typing import Final

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.requests.request_limits import EXPIRE_AT_MS_MAX
from flotta_proto.flotta.txn_pb2 import CommitRequest, Compare, GetStep, RestoreStep, Step, Txn

from flotta._core import arguments
from flotta._core.batch_plan import Keys, Result
from flotta._core.expiry import Expiry
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.retries import nothing_written
from flotta._sync.client import Client
from flotta._sync.commits.batch_writer import BatchWriter
from flotta._sync.commits.transactions import COMMIT, until_known
from flotta._sync.tables import calls_of_table
from flotta.bulk.probes import can_set_times
from flotta.bulk.undo_plan import Restore
from flotta.errors import FlottaError, VersionMismatchError
from flotta.models import Delete

_DRIFT_MS_MAX: Final = 50
_CLOCK_READS_MAX: Final = 2
_Requests = dict[bytes, Restore | Delete]
_Results = dict[bytes, int | FlottaError | None]


class UndoWriter:
    """The `LiveTable` of a client."""

    def __init__(self, client: Client, name: str) -> None:
        self._calls = calls_of_table(client.table(name))
        self._writer = BatchWriter(self._calls, None)

    @cached_property
    def keeps_times(self) -> bool:
        """If not, rows that come back get a new creation time, and their expiry is sent as a TTL."""
        return can_set_times(self._calls)

    def time_ms(self, key: bytes) -> int:
        """The shard's time when a request that is sent now arrives. Only a request with an id gets it."""
        txn = Txn(success=[Step(get=GetStep(key=key, keys_only=True))])
        request = CommitRequest(table=self._calls.table, txn=txn)
        for _ in range(_CLOCK_READS_MAX):  # after a slow answer it is not known when the shard looked at its clock
            request.ctx.request_id = os.urandom(12).hex()
            sent_s = time.monotonic()
            with nothing_written():
                response = until_known(self._calls, COMMIT, request, self._calls.attempts(None), writes=False)
            raise_unless_ok(response.status)
            took_ms = round((time.monotonic() - sent_s) * 1000)
            if took_ms <= _DRIFT_MS_MAX:
                break
        return int(response.time_ms) + min(took_ms, _DRIFT_MS_MAX)

    def batch(self, requests: Sequence[Restore | Delete]) -> Sequence[object]:
        """An error that is not about one row goes to all unfinished rows."""
        results: _Results = {}
        # Rows that come back go last, because the others may free unique values.
        ordered = sorted(requests, key=lambda request: request.if_version == 0)
        pending: _Requests = {arguments.one_key(request.key): request for request in ordered}
        try:
            while pending:
                pending = self._write(pending, results)
        except FlottaError as error:
            results = {**dict.fromkeys(pending, error), **results}
        return [results[arguments.one_key(request.key)] for request in requests]

    def _write(self, requests: _Requests, results: _Results) -> _Requests:
        """Returns the requests that are left."""
        left: _Requests = {}
        txn_of = partial(_txn_of, requests, self.keeps_times)
        conflicting: list[bytes] = []
        for outcome in self._writer.write(list(requests), txn_of, lambda key: _size_of(key, requests[key])):
            key = outcome.keys[0]
            if outcome.result is Result.COMMITTED:
                results |= dict.fromkeys(outcome.keys, outcome.response.version)
            elif outcome.result is Result.CONFLICT:
                conflicting += outcome.keys
            elif outcome.error is None or outcome.error.reason != ErrorReason.EXPIRY_PASSED:
                results[key] = outcome.error
            elif requests[key].if_version:
                left[key] = Delete(key, requests[key].if_version)
            else:
                results[key] = None
        for key, entry in zip(
            conflicting, self._calls.get_many(conflicting, lambda: None, head_only=True), strict=True
        ):
            request = requests[key]
            if request.if_version == (0 if entry is None else entry.version):
                left[key] = request
            elif entry is None and isinstance(request, Delete):
                results[key] = None
            else:
                results[key] = VersionMismatchError("the row has changed")
        return left


def _size_of(key: bytes, request: Restore | Delete) -> int:
    return 2 * len(key) + (len(request.value) if isinstance(request, Restore) else 0)


def _txn_of(requests: _Requests, keeps_times: bool, keys: Keys) -> Txn:
    txn = Txn()
    for key in keys:
        request = requests[key]
        txn.compares.add(key=key, target=Compare.VERSION, version=request.if_version)
        if isinstance(request, Delete):
            txn.success.add().delete.key = key
            continue
        sends_time = keeps_times and request.expire_time_ms <= EXPIRE_AT_MS_MAX
        expiry = Expiry(at_ms=request.expire_time_ms) if sends_time else Expiry(request.ttl_ms)
        if keeps_times and request.create_time_ms:
            txn.success.add(restore=RestoreStep(key=key, value=request.value, create_time_ms=request.create_time_ms))
            if request.expire_time_ms:
                txn.success.append(expiry.touch_step(key))
        else:
            expiry.set_put(txn.success.add(), key, request.value)
    return txn
