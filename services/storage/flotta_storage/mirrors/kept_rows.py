"""Requests that save rows in a kept table before a mirror's new copy replaces them.

Rows keep their versions and times, as in a restore (`kv.load@1`). Invariant: the first row that is saved under a key
stays, so a request may be retried.
"""

from __future__ import annotations

from functools import partial

from flotta_consensus.api import StateCorrupt
from flotta_replica.registry import raise_revisions
from flotta_runtime.saved_rows import SavedRow, encode_row, read_rows

from flotta_storage.backups.restored_rows import LoadKind, LoadResult, load_payload
from flotta_storage.core import keys
from flotta_storage.core.limits import Refusal
from flotta_storage.mirrors.step_checks import VERSION_MAX
from flotta_storage.requests import replies
from flotta_storage.requests.shard_access import LeaderRequest


def serve_kept_rows(request: LeaderRequest) -> None:
    operation = request.operation
    try:
        rows = list(read_rows(operation.value))
    except ValueError as error:
        request.reply(replies.refused(operation, Refusal("value", f"value has invalid rows: {error}")))
        return
    if any(row.version > VERSION_MAX for row in rows):
        request.reply(replies.refused(operation, Refusal("value", f"value has a version above {VERSION_MAX}")))
    elif not request.gate.rule.is_kept:
        request.reply(replies.unavailable(operation, f"this node does not know {operation.shard_id} as a kept table's"))
    elif shortage := request.shards.hints.lack_of_space("the kept rows", operation.shard_id):
        request.reply(replies.no_room(operation, shortage))
    elif request.gate.no_space is not None:
        request.reply(replies.refused(operation, request.gate.no_space))
    elif request.take_budget(len(operation.value)):
        request.after_barrier(lambda _: _load_missing(request, rows))


def _load_missing(request: LeaderRequest, rows: list[SavedRow]) -> None:
    replica = request.replica
    try:
        present = replica.machine.view().multi_get([keys.data_key(row.key) for row in rows])
    except StateCorrupt:
        request.reply(replies.unreadable(request.operation, replica))
        return
    missing = [row for row, stored in zip(rows, present, strict=True) if stored is None]
    if not missing:
        request.reply(replies.done(request.operation))
        return
    payloads = []
    behind = max(row.version for row in missing) - replica.applied_revision()
    if behind > 0:
        payloads.append(raise_revisions(behind))
    payloads.append(load_payload(request.shards.stamps.of(replica), b"".join(map(encode_row, missing))))
    request.propose(payloads, partial(_reply, request))


def _reply(request: LeaderRequest, result: LoadResult) -> None:
    operation = request.operation
    if result.kind is LoadKind.LOADED:
        request.reply(replies.done(operation))
    elif result.kind is LoadKind.MOVED:
        request.reply(replies.moved(operation, request.shards.hints))
    else:
        request.reply(replies.unavailable(operation, f"another request has written to {operation.shard_id} meanwhile"))
