"""Checks the permissions of a request, and the limits of its credential.

The dispatcher checks the calls that it sends: the permissions before each attempt, since they may change while a
request waits, and the limits once. The native router checks the simple requests that it answers by itself, with the
same `Quota` objects (`fast_path_requests.py`). Faces and watches check all other requests.

Each gateway counts for itself. `native/src/fast_path/quota.rs` has the rule by which a limit refuses a request.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import NoTable, RateLimited, ServiceError, Unavailable
from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, Right
from flotta_cluster.requests.request_kinds import KINDS
from flotta_native import Quota, RequestRules
from flotta_proto.flotta.storage_pb2 import READ_TXN, TXN, Operation
from flotta_runtime.security.client_certificates import is_certificate
from flotta_runtime.security.credentials import PRESENTED, Credentials, KnownCredential

from flotta_gateway.dispatch.call import GatewayCall, Presented


class Usage(NamedTuple):
    """The amounts that one request counts against the limits for one table."""

    table_id: str
    requests: int
    size: int  # written bytes
    keys: int


class Permissions:
    """Checks the permissions and rate limits of requests. Without `credentials`, every request is allowed."""

    def __init__(self, credentials: Credentials | None = None) -> None:
        self.credentials = credentials or Credentials.unenforced()
        self._quotas: dict[tuple[str, str], Quota] = {}  # by credential and scope

    @property
    def are_enforced(self) -> bool:
        """Whether permissions have to be checked. False before the credentials are known; until then no request leaves
        the gateway."""
        return self.credentials.is_enforced

    @property
    def is_open(self) -> bool:
        """Whether it is certain that everybody may do everything."""
        return self.credentials.are_known and not self.credentials.is_enforced

    def anonymous(self) -> KnownCredential:
        """The permissions of clients without a token."""
        return self.credentials.anonymous

    def let_in(self, presented: str | None) -> None:
        """Raise Unauthenticated or PermissionDenied for a client without any right."""
        self._holder(presented).require_any()

    def check(self, call: GatewayCall, table_id: str) -> None:
        """Raise PermissionDenied or Unauthenticated if a call may not be made on the table with this id."""
        self._holder(call.presented).require(permission_of(call), table_id, call.table)

    def may_write(self, call: GatewayCall, table_id: str) -> bool:
        return self._holder(call.presented).permission_on(table_id) >= Right.WRITE

    def check_reader(self, presented: Presented, table_id: str, table: str) -> None:
        """Raise PermissionDenied or Unauthenticated if a client may not read this table."""
        if self.are_enforced:
            self._holder(presented).require(Right.READ, table_id, table)

    def admit_reader(self, presented: Presented, table_id: str, table: str, now_ms: float) -> None:
        """Like `check_reader`, and count one request. Raises RateLimited as `spend` does."""
        self.check_reader(presented, table_id, table)
        if self.are_enforced and (holder := self._holder(presented)).is_limited:
            self._spend(holder, [Usage(table_id, 1, 0, 1)], now_ms)

    def allows_anonymous_write(self, call: GatewayCall, table_id: str) -> bool:
        """Whether a call has no credential, and may write this table without one."""
        presented = call.presented
        if isinstance(presented, str) and is_certificate(presented):
            is_anonymous = self.credentials.name_of(presented) in ("", ANONYMOUS)
        else:
            is_anonymous = presented is None
        return is_anonymous and self.credentials.anonymous.permission_on(table_id) >= Right.WRITE

    def missing_table(self, presented: Presented, table: str) -> ServiceError:
        """The error for a table that does not exist. Clients who may not read all tables get the error for a missing
        right, so that they do not learn which names exist."""
        if self.are_enforced:
            try:
                self._holder(presented).require(Right.READ, "", table)
            except ServiceError as error:
                return error
        return NoTable(table)

    def spend(self, call: GatewayCall, node_request: Operation, table_id: str, now_ms: float) -> None:
        """Count a request. Raises RateLimited while an exceeded limit has to be made up for."""
        holder = self._holder(call.presented)
        if holder.is_limited and call.is_counted:
            txn = node_request.value if call.kind in (TXN, READ_TXN) else None
            size = len(call.key) + len(node_request.value)
            requests, written, keys = RequestRules.usage(permission_of(call) is Right.READ, size, txn, 0)
            self._spend(holder, [Usage(table_id, call.weight * requests, written, call.weight * keys)], now_ms)

    def spend_together(self, usages: Sequence[Usage], now_ms: float) -> None:
        """Like `spend`, for a request of the present task about several tables. All are counted, or none."""
        if self.are_enforced and (holder := self.caller()).is_limited:
            self._spend(holder, usages, now_ms)

    def count_scanned(self, table_id: str, keys: int, now_ms: float) -> None:
        """Count the keys that a scan has found."""
        if (quota := self.quota(PRESENTED.get(), table_id)) is not None:
            quota.charge((0, 0, keys), now_ms)

    def key_budget(self, presented: Presented, table_id: str) -> Quota | None:
        """The quota for a client's watches of a table; None if its keys have no limit."""
        quota = self.quota(presented, table_id)
        return quota if quota is not None and quota.keys_per_second() else None

    def quota(self, presented: Presented, table_id: str) -> Quota | None:
        """What a client's requests about a table count against; None if they have no limit."""
        if not self.are_enforced or not (holder := self._holder(presented)).is_limited:
            return None
        scope = table_id if table_id in holder.limits else ALL_TABLES
        limits = holder.limits.get(scope)
        if limits is None or not any(limits):
            return None
        quota = self._quotas.get((holder.name, scope))
        if quota is None:
            quota = self._quotas[holder.name, scope] = Quota()
        quota.set_limits(limits)
        return quota

    def _spend(self, holder: KnownCredential, usages: Sequence[Usage], now_ms: float) -> None:
        charges = [(quota, usage[1:]) for usage in usages if (quota := self.quota(holder, usage.table_id))]
        for quota, amounts in charges:
            if (excess := quota.excess(amounts, now_ms)) is not None:
                unit, limit, wait_ms = excess
                wait_s = max(0.1, wait_ms / 1000)
                text = f"credential {holder.name} is over its limit of {limit} {unit}/s for {wait_s:.1f} s more"
                raise RateLimited(text, ErrorInfo(ErrorReason.RATE_EXCEEDED), retry_after_ms=int(wait_ms) + 1)
        for quota, amounts in charges:
            quota.charge(amounts, now_ms)

    # For requests that are not about keys. The handler of such a request checks its client.

    def may(self, right: Right, table_id: str) -> bool:
        return self.caller().permission_on(table_id) >= right

    def sends_gateway_token(self) -> bool:
        """Whether the client sends a token from this gateway's settings, which is good for some services only."""
        return self.are_enforced and self.caller().services is not None

    def caller(self) -> KnownCredential:
        """The credential of the client whose request the present task serves."""
        if not self.credentials.are_known:
            raise Unavailable(
                "this gateway has not yet received the credentials from a coordinator", ErrorInfo(ErrorReason.NOT_READY)
            )
        return self.credentials.holder(PRESENTED.get())

    def client(self) -> str:
        """The credential of that client, in words; empty if its token, or the lack of one, names none."""
        try:
            name = self.caller().name if self.are_enforced else ANONYMOUS
        except ServiceError:
            return ""
        return "" if name == ANONYMOUS else f"credential {name}"

    def name_of(self, presented: Presented) -> str:
        """The name of a client's credential; empty if it has none."""
        return presented.name if isinstance(presented, KnownCredential) else self.credentials.name_of(presented)

    def _holder(self, presented: Presented) -> KnownCredential:
        if isinstance(presented, KnownCredential):
            return presented
        return self.credentials.holder(presented)


def permission_of(call: GatewayCall) -> Right:
    return KINDS[call.kind].right if call.right is None else call.right
