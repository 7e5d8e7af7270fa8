"""Findings about the errors that this gateway keeps returning to its clients.

Anybody may read a finding. So it quotes only messages that are about the cluster or the caller's access, without the
text that they quote.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import KvCode, ServiceError
from flotta_cluster.health.kinds import CLIENT_ERRORS
from flotta_cluster.health.public_text import mask_quotations
from flotta_cluster.retry import Failure
from flotta_runtime.diagnosis.recurrences import Recurrences, Series
from flotta_runtime.diagnosis.repeated_events import host_of_peer
from flotta_runtime.process.limit_findings import LimitFinding

from flotta_gateway.core.missing import MissingIndex, MissingKey

SHOWN_MAX: Final = 4
CONFLICTS_PER_S: Final = 20.0  # fewer are ordinary
MESSAGE_CHARS_MAX: Final = 300
NAME_CHARS_MAX: Final = 100
_CONFLICTS: Final = frozenset({KvCode.VERSION_MISMATCH, KvCode.ALREADY_EXISTS, KvCode.PRECONDITION_FAILED})
_PUBLIC_CODES: Final = frozenset(
    {
        KvCode.NO_TABLE,
        KvCode.NOT_FOUND,
        KvCode.NOT_LEADER,
        KvCode.PAYLOAD_TOO_LARGE,
        KvCode.PERMISSION_DENIED,
        KvCode.RATE_LIMITED,
        KvCode.TIMEOUT,
        KvCode.UNAVAILABLE,
    }
)
_PUBLIC_REASONS: Final = frozenset(
    {
        ErrorReason.CROSS_SHARD_DISABLED,
        ErrorReason.DISK_FULL,
        ErrorReason.LIMIT_REACHED,
        ErrorReason.READ_ONLY,
        ErrorReason.REQUEST_ID_UNTIMELY,
        ErrorReason.TOO_LONG,
        ErrorReason.TOO_MANY_ITEMS,
        ErrorReason.UPGRADE_REQUIRED,
    }
)


class _Cause(NamedTuple):
    """The code, reason and table that the errors of one series share."""

    code: KvCode
    reason: str
    table: str  # empty: it is not known


class _Example(NamedTuple):
    """The last error of a series."""

    name: str
    message: str
    info: ErrorInfo
    credential: str
    peer: str
    is_public: bool = False  # including the quotations of its message


class ClientErrors:
    """The recent errors of this gateway's clients. `findings` may be called from another thread."""

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self._now_ms = now_ms
        self._errors: Recurrences[_Cause, _Example] = Recurrences()

    def call_failed(self, failure: Failure, table: str, credential: str) -> None:
        if failure.code is KvCode.NOT_FOUND:  # a storage node says so only about keys
            return
        if failure.info.reason == ErrorReason.OUT_OF_BOUNDS:  # a full quota is an answer that its client expects
            return
        cause = _Cause(failure.code, failure.info.reason, table[:NAME_CHARS_MAX])
        self._record(cause, _Example(failure.code.name, failure.message, failure.info, credential, ""))

    def request_failed(self, error: ServiceError, peer: str, credential: str, table: str = "") -> None:
        if isinstance(error, MissingKey):
            return
        example = _Example(error.name, error.message, error.info, credential, peer, isinstance(error, MissingIndex))
        self._record(_Cause(error.kv_code, error.reason, table[:NAME_CHARS_MAX]), example)

    def _record(self, cause: _Cause, example: _Example) -> None:
        self._errors.record(cause, example, self._now_ms() / 1000)

    def findings(self) -> list[LimitFinding]:
        """One for each code and reason, because a handler may raise the failure of its call again."""
        groups: dict[tuple[KvCode, str], list[tuple[_Cause, Series[_Example]]]] = {}
        for cause, series in self._errors.lasting(self._now_ms() / 1000):
            if not _is_conflict(cause) or series.per_second >= CONFLICTS_PER_S:
                groups.setdefault((cause.code, cause.reason), []).append((cause, series))
        return [_finding(group) for group in list(groups.values())[:SHOWN_MAX]]


def _is_conflict(cause: _Cause) -> bool:
    if _is_unmet(cause):
        return False
    return cause.code in _CONFLICTS and cause.reason in ("", ErrorReason.KEY_LOCKED)


def _is_unmet(cause: _Cause) -> bool:
    """Storage nodes have other codes for failed conditions. Only a face, which names no table, uses this one."""
    return cause.code is KvCode.PRECONDITION_FAILED and not cause.reason and bool(cause.table)


def _finding(group: list[tuple[_Cause, Series[_Example]]]) -> LimitFinding:
    with_table = [(cause, series) for cause, series in group if cause.table]
    cause, series = (with_table or group)[0]
    example = series.detail
    facts = [series.describe()]
    if cause.table:
        others = f" and {len(with_table) - 1} more" if len(with_table) > 1 else ""
        facts.append(f"table {cause.table}{others}")
    if example.credential:
        facts.append(f"credential {example.credential}")
    if host := host_of_peer(example.peer):
        facts.append(f"last from {host}")
    name = f"{example.name} {cause.reason}".rstrip()
    text = f"keeps answering clients with {name} ({', '.join(facts)}){_explanation(cause, example)}"
    return LimitFinding(CLIENT_ERRORS, "".join(letter if letter.isprintable() else "?" for letter in text))


def _explanation(cause: _Cause, example: _Example) -> str:
    if example.is_public:
        return f": {example.message[:MESSAGE_CHARS_MAX]}"
    if cause.code in _PUBLIC_CODES or cause.reason in _PUBLIC_REASONS:
        return f": {mask_quotations(example.message)[:MESSAGE_CHARS_MAX]}"
    if _is_conflict(cause):
        return ": their conditions fail, as when many clients compete for the same keys"
    if cause.reason == ErrorReason.DUPLICATE_VALUE:
        return ": a unique index refuses their writes, because other rows have the same values"
    if _is_unmet(cause) and not example.info.field:
        return ": for example, a server-side function raises an error; the clients get the details"
    field = f"the field is {example.info.field[:NAME_CHARS_MAX]}, and " if example.info.field else ""
    return f": {field}the clients get the details"
