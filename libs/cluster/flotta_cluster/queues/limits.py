"""The rows that pause and limit a queue, and the transactions that change them. This is a stored format. Pure.

| key after `!q{name}` | value |
|---|---|
| `l/paused`, `l/rate`, `l/running` | a `QueueLimits` with the fields of that setting |
| `m/` | a `RateMeter`, which the leader rewrites with each grant |

Invariants:
- The meter exists exactly while a rate or a running limit is set. A leader can move rows, but not create them.
- A change never replaces the meter, so setting a rate again allows no fresh burst.
- A change needs no read, and leaves the other settings alone.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from types import EllipsisType
from typing import Final, NamedTuple, Protocol

from flotta_proto.flotta.queue_limits_pb2 import QueueLimits
from flotta_proto.flotta.txn_pb2 import Compare, DeleteStep, PutStep, Step, Txn
from google.protobuf.message import DecodeError

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.queue_rows import QueueKeys, RowKind
from flotta_cluster.times import format_duration, parse_duration

RATE_JOBS_MAX: Final = 1_000_000_000
RATE_MS_MAX: Final = 31 * 86_400_000
RUNNING_MAX: Final = 10_000  # the leader keeps their keys in memory
SETTING_BYTES_MAX: Final = 32

_RATE: Final = re.compile(r"([0-9]{1,18})/([0-9]{0,18})(ms|s|m|h|d)")


class JobRate(NamedTuple):
    """A queue's rate limit: so many jobs in a period."""

    jobs: int
    period_ms: int

    def __str__(self) -> str:
        """As `parse_rate` reads it."""
        period = format_duration(self.period_ms)
        unit = period.removeprefix("1")
        return f"{self.jobs}/{unit if unit.isalpha() else period}"


@dataclass(frozen=True, slots=True)
class LimitChange:
    """A change of a queue's pause and limits. None removes a limit, and `...` keeps a setting."""

    paused: bool | EllipsisType = ...
    rate: JobRate | EllipsisType | None = ...
    running: int | EllipsisType | None = ...

    @property
    def sets_limit(self) -> bool:
        return isinstance(self.rate, JobRate) or isinstance(self.running, int)

    @property
    def restricts(self) -> bool:
        """Then all replicas must know limits, and `fence_txn` must follow. Any other change works with any release, so
        that no queue is stuck with its settings."""
        return self.paused is True or self.sets_limit


class HasLimits(Protocol):
    """Anything with a queue's pause and limits."""

    @property
    def paused(self) -> bool: ...
    @property
    def rate_jobs(self) -> int: ...
    @property
    def rate_ms(self) -> int: ...
    @property
    def running_max(self) -> int: ...


class LimitKeys:
    """The keys of the rows that pause and limit a queue."""

    def __init__(self, keys: QueueKeys) -> None:
        self.paused = keys.prefix + RowKind.SETTING + b"paused"
        self.rate = keys.prefix + RowKind.SETTING + b"rate"
        self.running = keys.prefix + RowKind.SETTING + b"running"
        self.fence = keys.prefix + RowKind.SETTING + b"fence"  # never has a row
        self.meter = keys.prefix + RowKind.METER
        self.open_meter = keys.prefix + RowKind.METER + b"open"  # has a row only while an entry is applied


def parse_rate(text: object) -> JobRate:
    """Raises InvalidArgument."""
    match = _RATE.fullmatch(text) if isinstance(text, str) else None
    if match is None:
        raise InvalidArgument(f"rate is {text!r:.80}; it must be jobs per period, such as 10/s, 100/m, 5/10s or 1000/d")
    jobs = int(match[1])
    period_ms = parse_duration(f"{match[2] or 1}{match[3]}")
    if jobs == 0:
        raise InvalidArgument(f"rate is {text}; it must allow at least 1 job. To allow none, pause the queue")
    if jobs > RATE_JOBS_MAX:
        raise InvalidArgument(f"rate is {text}; the limit is {RATE_JOBS_MAX} jobs")
    if not 0 < period_ms <= RATE_MS_MAX:
        raise InvalidArgument(f"rate is {text}; its period must be from 1ms to {format_duration(RATE_MS_MAX)}")
    return JobRate(jobs, period_ms)


def parse_change(*, paused: bool | EllipsisType = ..., rate: object = ..., running: object = ...) -> LimitChange:
    """From a caller's arguments, with None and `...` as in a `LimitChange`. Raises InvalidArgument."""
    change = LimitChange(
        paused,
        rate if rate is None or rate is ... else parse_rate(rate),
        running if running is None or running is ... else _checked_running(running),
    )
    if change == LimitChange():
        raise InvalidArgument("rate and running are both missing; name the limit to change")
    return change


def describe_limits(settings: HasLimits) -> str:
    """Such as `paused, 10/s, 5 at once`; empty without any."""
    parts = ["paused"] if settings.paused else []
    if settings.rate_jobs:
        parts.append(str(JobRate(settings.rate_jobs, settings.rate_ms)))
    if settings.running_max:
        parts.append(f"{settings.running_max} at once")
    return ", ".join(parts)


def decode_limits(settings: Iterable[bytes], *, has_meter: bool) -> QueueLimits:
    """The limits that are in force, from the values of the rows `l/`. A malformed row sets none."""
    limits = QueueLimits()
    for value in settings:
        try:
            limits.MergeFrom(QueueLimits.FromString(value))
        except DecodeError:
            continue
    if not (has_meter and limits.rate_jobs and 0 < limits.rate_ms <= RATE_MS_MAX):
        limits.rate_jobs = 0
        limits.rate_ms = 0
    limits.running_max = min(limits.running_max, RUNNING_MAX) if has_meter else 0
    return limits


def limit_txn(keys: QueueKeys, change: LimitChange) -> Txn:
    """It takes effect whether or not its compares hold."""
    rows = LimitKeys(keys)
    steps = []
    kept = []
    if change.paused is not ...:
        steps.append(_put(rows.paused, QueueLimits(paused=True)) if change.paused else _delete(rows.paused))
    if change.rate is ...:
        kept.append(rows.rate)
    elif change.rate is None:
        steps.append(_delete(rows.rate))
    else:
        steps.append(_put(rows.rate, QueueLimits(rate_jobs=change.rate.jobs, rate_ms=change.rate.period_ms)))
    if change.running is ...:
        kept.append(rows.running)
    elif change.running is None:
        steps.append(_delete(rows.running))
    else:
        steps.append(_put(rows.running, QueueLimits(running_max=change.running)))
    if change.sets_limit:
        new_meter = Step(put=PutStep(key=rows.meter))
        return Txn(compares=[_is_absent(rows.meter)], success=[*steps, new_meter], failure=steps)
    return Txn(compares=map(_is_absent, kept), success=[*steps, _delete(rows.meter)], failure=steps)


def fence_txn(keys: QueueKeys) -> Txn:
    """Commit this after a change. It changes no row, but follows every take that was planned with the old settings in
    the log. So once it is committed, none of those can still win a job."""
    return Txn(success=[_delete(LimitKeys(keys).fence)])


def _checked_running(running: object) -> int:
    if isinstance(running, bool) or not isinstance(running, int):
        raise InvalidArgument(f"running is {running!r:.80}; it must be a whole number")
    if running == 0:
        raise InvalidArgument("running is 0; it must be at least 1. To run no job, pause the queue")
    if not 0 < running <= RUNNING_MAX:
        raise InvalidArgument(f"running must be from 1 to {RUNNING_MAX}")
    return running


def _put(key: bytes, setting: QueueLimits) -> Step:
    return Step(put=PutStep(key=key, value=setting.SerializeToString()))


def _delete(key: bytes) -> Step:
    return Step(delete=DeleteStep(key=key))


def _is_absent(key: bytes) -> Compare:
    return Compare(key=key, target=Compare.VERSION, version=0)
