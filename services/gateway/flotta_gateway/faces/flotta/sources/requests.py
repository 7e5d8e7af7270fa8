"""The requests that gateways of other clusters make to the tables of this one, on their way to a shard."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from functools import partial
from typing import Any, Final, cast

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, NoTable, PreconditionFailed, RateLimited, ServiceError
from flotta_cluster.hashing import hashed_parts
from flotta_cluster.requests.request_checks import RequestLimits
from flotta_cluster.requests.request_kinds import KINDS
from flotta_cluster.requests.request_limits import MESSAGE_BYTES_MAX, SCAN_ROWS_MAX, VALUE_BYTES_MAX
from flotta_cluster.retry import Failure
from flotta_cluster.shard_map import Route, ShardMap
from flotta_cluster.tables.namespaces import is_of_namespace, is_restore_table
from flotta_native import key_hashes
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.mirror_pb2 import AskRequest
from flotta_proto.flotta.storage_pb2 import Operation, Reply, ScanPart, ShardChanges
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.security.credentials import PRESENTED

from flotta_gateway.dispatch.admission import Flow
from flotta_gateway.dispatch.node_call import RequestFailed, answers_to
from flotta_gateway.dispatch.shard_calls import PinnedCall, PinnedTable
from flotta_gateway.face_context import FaceContext
from flotta_gateway.faces.flotta.sources.rules import TAKEN, WITH_KEY, check_request, hide_holders
from flotta_gateway.watches.feeds import OTHER_REPLICA_WAIT_MS

MIRROR_SCAN_BYTES_MAX: Final = 4 << 20
ENVELOPE_BYTES: Final = 64 << 10  # room for what a message has beside its value
WAIT_LATER_MS: Final = 1_000
CROWDED_WAIT_MS: Final = 10_000  # longest wait while half of the room for such requests is taken
TOO_MANY_WAIT: Final = (
    "too many shards of mirrors wait for changes at this gateway: name more gateways in mirror_source, or raise its "
    "requests_max"
)
_OWN_FIELDS: Final = ("call", "shard_id", "epoch", "deadline_ms", "view")  # only this gateway may set them


class _KeyedSourceCall(PinnedCall):
    """A request from another cluster's gateway that has a key. Goes to the shard of its key, whatever its index."""

    def to_node_request(self, limits: RequestLimits) -> Operation:
        assert self.node_request is not None
        return self.node_request

    def route_in(self, current: ShardMap) -> Route | None:
        routes = self._table.routes_in(current)
        return None if routes is None else routes.route_by(key_hashes(hashed_parts(routes.table_id, (self.key,)))[0])


class SourceRequests:
    """Passes the requests of other clusters' gateways on to the shards of this one.

    Requests that wait for changes take at most half of the gateway's capacity, so that clients get the rest.
    """

    def __init__(self, gateway: FaceContext) -> None:
        self._gateway = gateway
        self._waiting = 0
        self._waiting_max = max(1, gateway.settings.requests_max // 2)

    async def reply_to(self, wanted: AskRequest, deadline_ms: float) -> Reply:
        """The reply of the shard, or the failure that the request came to. Raises a ServiceError for a request that is
        not taken."""
        request = wanted.request
        table = self._table_of(wanted)
        for name in _OWN_FIELDS:
            request.ClearField(name)
        request.DiscardUnknownFields()  # a newer node might act on what this gateway cannot check
        if request.HasField("changes"):  # decisions name tables that the caller may not be allowed to see
            request.changes.strong = False
            request.changes.with_decisions = False
        in_namespace = is_of_namespace(table.name)
        weight = check_request(request, self._gateway.settings, in_namespace=in_namespace)
        changes = request.changes  # without `after`, they are asked for the newest revision
        waits = request.kind == pb.CHANGES and changes.HasField("after") and not changes.at_once
        if waits and self._waiting >= self._waiting_max:
            raise RateLimited(TOO_MANY_WAIT, retry_after_ms=WAIT_LATER_MS)
        if waits and self._waiting >= self._waiting_max // 2:  # those that are refused are admitted soon
            deadline_ms = min(deadline_ms, self._gateway.clock.monotonic_ms() + CROWDED_WAIT_MS)
        self._waiting += waits
        try:
            if request.kind == pb.SCAN:
                address, reply = await self._scan(table, wanted.shard_index, request, deadline_ms)
            else:
                address, reply = await self._ask(table, wanted.shard_index, request, "", deadline_ms, weight)
            if request.kind == pb.CHANGES:
                reply = await self._ask_others(table, wanted.shard_index, request, (address, reply), deadline_ms)
                routes = table.routes_in(self._gateway.routing.maps.current)
                if routes is not None and routes.is_kept:
                    # Setting it aside has raised its revision, which a mirror would take for an unsafe recovery.
                    raise self._dropped(table.table_id)
                self._gateway.watches.memory.admit_answer(len(reply.value))
        finally:
            self._waiting -= waits
        self._count_rows(table, request, reply)
        if in_namespace and reply.code == Status.OK:
            hide_holders(request.kind, reply)
        return reply

    def _dropped(self, table_id: str) -> ServiceError:
        """The error for a table that was dropped, or set aside."""
        missing = self._gateway.permissions.missing_table(PRESENTED.get(), table_id[:64])
        if isinstance(missing, NoTable):  # its advice is for the clients of this cluster
            missing.message = "the table was dropped"
        return missing

    def _table_of(self, wanted: AskRequest) -> PinnedTable:
        """The table of a request that may be made."""
        kind = wanted.request.kind
        current = self._gateway.routing.maps.current
        if kind not in TAKEN:
            raise InvalidArgument(f"request.kind {kind} is not allowed from other clusters")
        routes = current.table_by_id(wanted.table_id)
        if routes is None or routes.table_id != wanted.table_id or routes.is_kept:
            raise self._dropped(wanted.table_id)
        # First, and by id: the errors below and those of the dispatcher name the table.
        self._gateway.permissions.check_reader(PRESENTED.get(), routes.table_id, routes.table_id)
        record = current.tables.get(wanted.table_id)
        if wanted.table_uid and record is not None and record.uid not in (0, wanted.table_uid):
            raise PreconditionFailed(
                f"another table has the id {routes.table_id} now, as after a start from older disks",
                ErrorInfo(ErrorReason.OUTDATED),
            )
        if kind not in WITH_KEY and wanted.shard_index >= max(len(routes.routes), 1):
            raise InvalidArgument(f"shard_index {wanted.shard_index} is too large: the table has {routes.num_shards}")
        name = record.name if record is not None else wanted.table_id
        if KINDS[kind].is_write and routes.is_mirror:
            raise PreconditionFailed(
                f"table {name} is a mirror here: send writes to the cluster that it follows",
                ErrorInfo(ErrorReason.IS_MIRROR),
            )
        if is_restore_table(name):  # no client may see its rows yet
            raise PreconditionFailed(f"table {routes.table_id} is still being filled")
        return PinnedTable(name, routes.table_id)

    async def _scan(self, table: PinnedTable, index: int, request: Operation, deadline_ms: float) -> tuple[str, Reply]:
        """Like `_ask`, with memory for the rows."""
        request.scan.rows_max = min(request.scan.rows_max, SCAN_ROWS_MAX)
        request.scan.bytes_max = min(request.scan.bytes_max, MIRROR_SCAN_BYTES_MAX)
        permit = self._gateway.scanner.permit(deadline_ms)

        async def scan() -> tuple[str, Reply]:
            await permit.acquire(Flow("mirror", table.name), request.scan.bytes_max or VALUE_BYTES_MAX)
            make = partial(PinnedCall, table, index, deepcopy(request), deadline_ms)
            ((address, reply),) = await answers_to(self._gateway.dispatcher, [make], permit.submit)
            return address, reply

        try:
            return await permit.run(scan)
        except RequestFailed as error:
            return error.failure.address, reply_of(error.failure)
        finally:
            permit.release()

    async def _ask(
        self, table: PinnedTable, index: int, request: Operation, address: str, deadline_ms: float, weight: int = 1
    ) -> tuple[str, Reply]:
        def make(done: Callable[[Any], None]) -> PinnedCall:
            kind = _KeyedSourceCall if request.kind in WITH_KEY else PinnedCall
            call = kind(table, index, deepcopy(request), deadline_ms, done)  # the dispatcher changes the request
            call.key = request.key
            call.address = address
            call.weight = weight
            call.is_patient = request.kind == pb.CHANGES
            return call

        dispatcher = self._gateway.dispatcher
        submit = partial(dispatcher.submit, table=table.name) if request.kind in WITH_KEY else None
        (answer,) = await answers_to(dispatcher, [make], submit, failures=True)
        return (answer.address, reply_of(answer)) if isinstance(answer, Failure) else answer

    async def _ask_others(
        self, table: PinnedTable, index: int, request: Operation, first: tuple[str, Reply], deadline_ms: float
    ) -> Reply:
        """The reply of the first replica that still knows the changes. If none does, it is that of the leader."""
        address, reply = first
        if _knows_changes(reply) or not request.changes.HasField("after"):
            return _short_enough(reply)
        route = table.route_at(self._gateway.routing.maps.current, index)
        clock = self._gateway.clock
        if route is not None:
            for other in route.candidates():
                until_ms = min(deadline_ms, clock.monotonic_ms() + OTHER_REPLICA_WAIT_MS)
                if other != address and until_ms > clock.monotonic_ms():
                    _, other_reply = await self._ask(table, index, request, other, until_ms)
                    if other_reply.code == Status.OK and _knows_changes(other_reply):
                        return _short_enough(other_reply)
        return reply

    def _count_rows(self, table: PinnedTable, request: Operation, reply: Reply) -> None:
        """Rows of scans and changes count as found keys for credentials with limits."""
        permissions = self._gateway.permissions
        if reply.code != Status.OK or not permissions.are_enforced or not permissions.caller().is_limited:
            return
        rows = 0
        if request.kind == pb.SCAN:
            rows = ScanPart.FromString(reply.value).count
        elif request.kind == pb.CHANGES:
            rows = sum(len(change.rows) for change in ShardChanges.FromString(reply.value).changes)
        permissions.count_scanned(table.table_id, rows, self._gateway.clock.monotonic_ms())


def _knows_changes(reply: Reply) -> bool:
    """Whether a reply to CHANGES is worth passing on."""
    return reply.code != Status.OK or not ShardChanges.FromString(reply.value).compacted


def _short_enough(reply: Reply) -> Reply:
    """The reply, unless one change is larger than a message. Then the changes count as no longer known."""
    if len(reply.value) <= MESSAGE_BYTES_MAX - ENVELOPE_BYTES:
        return reply
    shard_changes = ShardChanges.FromString(reply.value)
    reason = f"the change after revision {shard_changes.changes[0].revision - 1} is too large to be sent"
    compacted_changes = ShardChanges(
        shard_index=shard_changes.shard_index, shard_count=shard_changes.shard_count, compacted=reason
    )
    return Reply(code=Status.OK, value=compacted_changes.SerializeToString(), revision=reply.revision)


def reply_of(failure: Failure) -> Reply:
    """The failure as a storage node would answer it, without hints to other nodes of this cluster. The message may
    still name the address of a node."""
    return Reply(
        code=cast("Status.Code.ValueType", int(failure.code)),
        message=failure.message,
        shard_id=failure.shard_id,
        retry_after_ms=failure.retry_after_ms,
        revision=failure.revision,
        untimely=failure.untimely,
        time_ms=failure.time_ms,
        decided=failure.decided,
        duplicate_index=failure.duplicate_index,
        info=failure.info.to_message(),
    )
