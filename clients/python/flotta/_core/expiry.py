"""When a written row expires: checks the arguments that say so, and puts them into requests. Pure.

Invariant: only the shard decides whether a time has passed, so that a retry gets the outcome of its first attempt.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.requests.request_limits import EXPIRE_AT_MS_MAX, UNSUPPORTED_TTL_MS
from flotta_cluster.times import EPOCH, format_time
from flotta_proto.flotta import txn_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import WriteOptions

from flotta._core import arguments
from flotta.errors import InvalidArgumentError
from flotta.models import Duration, Instant

_EXPIRE_AT_MS_MIN: Final = 10**11  # in 1973; any current time in seconds is below it


class Expiry(NamedTuple):
    """When a written row expires. Without any field, it never does."""

    ttl_ms: int = 0
    at_ms: int = 0
    keeps: bool = False  # an existing row keeps its expiry time
    is_default: bool = False  # the table's default TTL applies

    def set_options(self, options: WriteOptions) -> None:
        if self.is_default:
            options.default_ttl = True
        if self.ttl_ms:
            options.ttl_ms = self.ttl_ms
        elif self.at_ms or self.keeps:
            options.ttl_ms = UNSUPPORTED_TTL_MS
            options.expire_at_ms = self.at_ms
            options.keep_expiry = self.keeps

    def set_put(self, step: pb.Step, key: bytes, value: bytes) -> pb.PutStep | pb.PutUntilStep:
        """Make an empty step a put. It is filled in place, because a constructor would copy the value twice more."""
        put: pb.PutStep | pb.PutUntilStep
        if self.at_ms:
            put = step.put_until
            put.expire_at_ms = self.at_ms
        else:
            put = step.rewrite if self.keeps else step.put
            if self.is_default:
                put.default_ttl = True
            else:
                put.ttl_ms = self.ttl_ms
        put.key = key
        put.value = value
        return put

    def put_step(self, key: bytes, value: bytes) -> pb.Step:
        step = pb.Step()
        self.set_put(step, key, value)
        return step

    def touch_step(self, key: bytes) -> pb.Step:
        if self.at_ms:
            return pb.Step(touch_until=pb.TouchUntilStep(key=key, expire_at_ms=self.at_ms))
        return pb.Step(touch=pb.TouchStep(key=key, ttl_ms=self.ttl_ms))


NEVER: Final = Expiry()
TABLE_DEFAULT: Final = Expiry(is_default=True)


def expiry_of(
    ttl_ms: Duration | None,
    expire_at: Instant | None = None,
    keep_expiry: bool = False,
    persist: bool = False,
    omitted: Expiry = TABLE_DEFAULT,
) -> Expiry:
    """The expiry that a call's arguments ask for. `omitted`: that of a call without any of them."""
    if expire_at is None and keep_expiry is False and persist is False:
        return omitted if ttl_ms is None else Expiry(arguments.ttl_ms(ttl_ms, "for the table's default"))
    given = {
        "ttl_ms": ttl_ms is not None,
        "expire_at": expire_at is not None,
        "keep_expiry": arguments.flag("keep_expiry", keep_expiry),
        "persist": arguments.flag("persist", persist),
    }
    if len(names := [name for name, is_given in given.items() if is_given]) > 1:
        raise InvalidArgumentError(f"{' and '.join(names)} each say when the key expires; pass only one of them")
    if expire_at is not None:
        return Expiry(at_ms=expire_at_ms(expire_at))
    return omitted._replace(keeps=True) if keep_expiry else NEVER


def updated_expiry(ttl_ms: Duration | None, expire_at: Instant | None, persist: bool, omitted: Expiry) -> Expiry:
    """The expiry of `update`, which by default keeps the row's."""
    if ttl_ms is not None and expire_at is None and persist is False:
        return Expiry(arguments.ttl_ms(ttl_ms, "to keep the expiry time. To remove it, pass persist=True"))
    return expiry_of(ttl_ms, expire_at, False, persist, omitted._replace(keeps=True))


def touched_expiry(ttl_ms: Duration | None, expire_at: Instant | None) -> Expiry:
    """The expiry of `touch`, which needs one of its arguments."""
    return Expiry(arguments.touched_ttl_ms(ttl_ms)) if expire_at is None else expiry_of(ttl_ms, expire_at)


def expiries_by_key(expire_at: Mapping[Any, Instant | None], keys: Collection[bytes]) -> dict[bytes, Expiry]:
    """The rows of `put_many` that have a time of their own. A key that is missing by mistake would never expire."""
    times = {arguments.data("a key of expire_at", key): time for key, time in expire_at.items()}
    if missing := [key for key in keys if key not in times]:
        raise InvalidArgumentError(f"expire_at lacks the key {missing[0]!r:.200}; give it a time, or None")
    if len(times) > len(keys):
        unknown = min(times.keys() - set(keys))
        raise InvalidArgumentError(f"expire_at has the key {unknown!r:.200}, which entries lacks")
    return {key: Expiry(at_ms=_time_of_row(key, time)) for key, time in times.items() if time is not None}


def _time_of_row(key: bytes, given: Instant) -> int:
    try:
        return expire_at_ms(given)
    except InvalidArgumentError as error:
        raise InvalidArgumentError(f"{error} (key {key!r:.200})", reason=error.reason) from None


def expire_at_ms(given: object, name: str = "expire_at") -> int:
    """Milliseconds since 1970. A datetime is rounded up, so that the row does not expire before it."""
    if isinstance(given, datetime):
        if given.utcoffset() is None:
            raise InvalidArgumentError(f"{name} is {given}, which has no time zone; give it one, such as UTC")
        time_ms = max(1, -((given - EPOCH) // timedelta(milliseconds=-1)))
    elif isinstance(given, int) and not isinstance(given, bool):
        if given < _EXPIRE_AT_MS_MIN:
            raise InvalidArgumentError(f"{name} is {given}; it must be milliseconds since 1970, not seconds or a TTL")
        time_ms = given
    else:
        kinds = "a datetime with a time zone, or an int of milliseconds since 1970"
        raise InvalidArgumentError(f"{name} is of type {type(given).__name__}; it must be {kinds}")
    if time_ms > EXPIRE_AT_MS_MAX:
        limit = f"{format_time(EXPIRE_AT_MS_MAX)}, or {EXPIRE_AT_MS_MAX} ms since 1970"
        raise InvalidArgumentError(f"{name} is {given}; the limit is {limit}", reason=ErrorReason.NUMBER_TOO_LARGE)
    return time_ms
