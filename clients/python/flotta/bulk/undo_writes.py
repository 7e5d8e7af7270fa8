"""Sends the writes of `flotta table undo` to the live table.

A put cannot set a creation time, so a row that needs one is written by a conditional commit. Rows of one shard share a
commit, and one that fails is divided until the row that has caused it is alone.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Sequence
from typing import Final

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.hashing import table_of
from flotta_proto.flotta.txn_pb2 import CommitRequest, CommitResponse, Compare, GetStep, RestoreStep, Step, Txn
from flotta_proto.kvdb.gateway_pb2 import Status

from flotta._core import arguments
from flotta._core.messages import raise_unless_ok
from flotta._core.requests.retries import nothing_written
from flotta._core.rewrite_plan import Edit, Placement
from flotta._sync.client import Client
from flotta._sync.commits.transactions import COMMIT, answer_to, until_known
from flotta._sync.tables import calls_of_table
from flotta.bulk.undo_plan import Restore
from flotta.errors import DuplicateError, FlottaError, InvalidArgumentError, VersionMismatchError
from flotta.models import Delete, Entry, Put

_ROW_ERRORS: Final = (DuplicateError, InvalidArgumentError, VersionMismatchError)
_DRIFT_MS_MAX: Final = 50
_CLOCK_READS_MAX: Final = 2
_PROBE: Final = Txn(failure=[Step(restore=RestoreStep(key=b"probe", create_time_ms=1))])
"""It has no compares, so its step never runs."""


class UndoWriter:
    """The `LiveTable` of a client. Without `keeps_creation_times`, it sends each `Restore` as a plain put."""

    def __init__(self, client: Client, name: str) -> None:
        self._table = client.table(name)
        self._calls = calls_of_table(self._table)
        self._placement = Placement()
        self.keeps_creation_times = True

    def can_keep_creation_times(self) -> bool:
        """False if the cluster runs 0.10.0, or its upgrade is not finished."""
        with nothing_written():
            response = self._send(_PROBE)
            is_unknown_step = response.status.code == Status.INVALID_ARGUMENT  # 0.10.0 has no code for that
            if is_unknown_step or response.status.info.reason == ErrorReason.UPGRADE_REQUIRED:
                return False
            raise_unless_ok(response.status)
        return True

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

    def batch(self, requests: Sequence[Put | Delete]) -> Sequence[object]:
        """Other writes go first, because they may free unique values."""
        restores: dict[bytes, Restore] = {}
        others: list[Put | Delete] = []
        for request in requests:
            if not isinstance(request, Restore):
                others.append(request)
            elif self.keeps_creation_times:
                restores[request.key] = request
            else:
                persist = request.ttl_ms is None
                others.append(Put(request.key, request.value, request.ttl_ms, request.if_version, persist=persist))
        responses = self._table.batch(others, return_errors=True) if others else ()
        by_key: dict[object, object] = {other.key: response for other, response in zip(others, responses, strict=True)}
        by_key.update(self._restore(restores).items())
        return [by_key[request.key] for request in requests]

    def _restore(self, restores: dict[bytes, Restore]) -> dict[bytes, int | FlottaError]:
        """Each row's new version, or its error. An error that is not about one row goes to all unfinished rows."""
        results: dict[bytes, int | FlottaError] = {}
        edits = [Edit(Entry(key, b"", 0, 0, 0, 0), restore.value) for key, restore in restores.items()]
        pending = self._placement.group(edits)
        while pending:
            group = pending.pop()
            keys = [edit.stored.key for edit in group]
            try:
                results |= dict.fromkeys(keys, self._commit(restores[key] for key in keys))
            except _ROW_ERRORS as error:
                if len(group) == 1:
                    results[keys[0]] = error
                else:
                    pending += self._placement.divide(group)
            except FlottaError as error:
                return dict.fromkeys(restores, error) | results
        return results

    def _commit(self, restores: Iterable[Restore]) -> int:
        txn = Txn()
        for restore in restores:
            txn.compares.add(key=restore.key, target=Compare.VERSION, version=restore.if_version)
            step = RestoreStep(key=restore.key, value=restore.value, create_time_ms=restore.create_time_ms)
            step.ttl_ms = arguments.ttl_ms(restore.ttl_ms)
            txn.success.add(restore=step)
        response = self._send(txn)
        raise_unless_ok(response.status)
        if not response.succeeded:
            raise VersionMismatchError("the row has changed")
        return response.version

    def _send(self, txn: Txn) -> CommitResponse:
        response = answer_to(self._calls, txn, self._calls.attempts(None))
        if response.shard_count and response.status.shard_id:
            self._placement = Placement(table_of(response.status.shard_id), response.shard_count)
        return response
