"""Validates arguments before they are sent. Error messages name the argument."""

from __future__ import annotations

import inspect
import math
import operator
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import timedelta
from importlib import import_module
from numbers import Integral, Real
from typing import Any, TypeVar, cast

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX
from flotta_runtime import path_checks
from flotta_runtime.config.texts import AUTHORIZATION_CHARS_MAX, expanded, secret_in, trimmed
from flotta_runtime.tls.process_tls import Tls, TlsError, TlsFiles, client_tls

from flotta._core.function_inspection import defers_use_of, is_body_of
from flotta._core.token_file import TokenFile
from flotta.errors import InvalidArgumentError, PayloadTooLargeError
from flotta.models import AnyRequest, Call, Consistency, Data, Duration, Request

R = TypeVar("R")

UINT64_MAX = (1 << 64) - 1
UINT32_MAX = (1 << 32) - 1
TIMEOUT_MS_MAX = 30 * 24 * 3_600_000  # a longer time, such as `math.inf`, counts as a month
EXPIRY_TIMES_MS = range(1_600_000_000_000, 3_000_000_000_000)
"""As points in time, the years 2020 to 2065. TTLs of 50 and of 100 years lie outside."""
_BYTES = (bytes, bytearray, memoryview)


_BOUNDS = ("prefix", "start", "end")
_ADVICE_CHARS_MAX = 200


def data(name: str, given: object) -> bytes:
    """The bytes of a key or value; text is encoded as UTF-8."""
    if type(given) is bytes:  # nearly always, so it comes first
        return given
    if isinstance(given, str):
        return given.encode() if given.isascii() else _utf8(name, given, "; pass it as bytes")
    if isinstance(given, _BYTES):
        return bytes(given)
    empty = '; write "" for an empty one' if given is None and not name.startswith("key") else ""
    if given is not None and name.startswith(("value", "the value")):
        empty = f"; a typed table stores other values: client.table(name, {type(given).__name__})"
    if given is not None and name.partition("[")[0] in ("key", "keys", *_BOUNDS):
        empty = _key_advice(given)
    raise InvalidArgumentError(f"{name} is {_shown(given)}; it must be str or bytes{empty}")


def _key_advice(given: object) -> str:
    """The call of `flotta.key` that turns `given` into a key, if there is one."""
    from flotta_cluster.indexes.values import encode_part  # slow to import

    parts = given if isinstance(given, tuple) else (given,)
    if not parts or any(part is None or isinstance(part, bool | float) for part in parts):  # only indexes have these
        return ""
    try:
        for part in parts:
            encode_part("key", part)
    except (InvalidArgument, TypeError):  # a numpy array has an `__index__` that raises
        return ""
    listed = ", ".join(map(repr, parts))
    return f"; write flotta.key({listed if len(listed) <= _ADVICE_CHARS_MAX else '*parts'})"


def value(given: object, name: str = "value") -> bytes:
    """The bytes of a value. The cluster may have a lower limit than the one that is checked here."""
    encoded = given if type(given) is bytes else data(name, given)
    if len(encoded) > VALUE_BYTES_MAX:
        raise PayloadTooLargeError(
            f"{name} is {len(encoded)} bytes long; the limit is {VALUE_BYTES_MAX}", reason=ErrorReason.VALUE_TOO_LARGE
        )
    return encoded


def text(name: str, given: str | None) -> str:
    """An optional text; None counts as empty."""
    if given is not None and not isinstance(given, str):
        raise InvalidArgumentError(f"{name} is {_shown(given)}; it must be a str")
    if given:
        _utf8(name, given)
    return given or ""


def name(argument: str, given: object) -> str:
    """A name that is sent as text; bytes must be UTF-8."""
    if isinstance(given, str):
        _utf8(argument, given)
        return given
    try:
        return data(argument, given).decode("utf-8")
    except UnicodeDecodeError as error:
        raise InvalidArgumentError(f"{argument} must be text, or text in UTF-8") from error


def table_name(given: str) -> str:
    """Some requests would take an empty name for `default`. The cluster checks the other rules for names."""
    if not isinstance(given, str):
        raise InvalidArgumentError(f"name is {_shown(given)}; it must be a str, or a table of this client")
    if not given:
        raise InvalidArgumentError('the name of the table is empty. Check the variable, or write "default"')
    return text("name", given)


def tls_of(files: TlsFiles | None) -> Tls | None:
    if files is not None and not isinstance(files, TlsFiles):
        raise InvalidArgumentError(f"tls is of type {type(files).__name__}; write TlsFiles(ca_file='ca.pem')")
    if files:  # now, because a process that is forked during an import gets half a module
        for module in ("encodings.idna", "flotta.transport.tls_layer", "flotta_runtime.tls.certificate_problems"):
            import_module(module)
    try:
        return client_tls(files)
    except TlsError as error:
        raise InvalidArgumentError(str(error)) from error


def secret(name: str, given: str | None) -> str:
    """A secret that is sent in request metadata. Spaces and line ends around it are removed. No message contains it."""
    if given is not None and not isinstance(given, str):
        raise InvalidArgumentError(f"{name} is of type {type(given).__name__}; it must be a str")
    text = trimmed(given or "")
    chars_max = AUTHORIZATION_CHARS_MAX - len("Bearer ")
    if len(text) > chars_max:
        raise InvalidArgumentError(f"{name} has {len(text)} characters; the limit is {chars_max}")
    if not text.isascii() or not text.isprintable():
        raise InvalidArgumentError(f"{name} must be printable ASCII, because it travels in request metadata")
    if name == "token" and (" " in text or text[:1] in ('"', "'")):
        raise InvalidArgumentError("token must be the token alone, without quotes and without Bearer")
    return text


Token = str | Callable[[], str]
"""The token of a credential, or a function that returns it, for tokens that expire."""


def token_of(given: Token | None) -> Token:
    """The given token; "" stands for none. If it is None: that of FLOTTA_TOKEN, or of the file that FLOTTA_TOKEN_FILE
    names."""
    if callable(given):
        return given
    if given is None:
        given = trimmed(os.environ.get("FLOTTA_TOKEN", ""))
        if not given and (path := os.environ.get("FLOTTA_TOKEN_FILE")):
            return _token_of_file(path)
    return secret("token", given)


def _token_of_file(path: str) -> Token:
    token = _token_in(path)
    file = expanded(path).absolute()  # the program may change its directory
    try:
        is_file = path_checks.is_file(file)
    except OSError as error:
        raise InvalidArgumentError(f"FLOTTA_TOKEN_FILE: {path} cannot be read: {error.strerror}") from error
    return TokenFile(str(file), _token_in) if is_file else token  # a pipe, such as `<(…)`, can be read only once


def _token_in(path: str) -> str:
    try:
        return secret("token", secret_in(path))
    except (ValueError, InvalidArgumentError) as error:
        raise InvalidArgumentError(f"FLOTTA_TOKEN_FILE: {error}") from error


def auth_metadata(token: Token) -> tuple[tuple[str, str], ...]:
    """The request metadata for a token."""
    text = secret("token", token()) if callable(token) else token
    return (("authorization", f"Bearer {text}"),) if text else ()


def several(given: Iterable[AnyRequest]) -> tuple[Request, ...]:
    if not isinstance(given, Iterable):
        raise InvalidArgumentError(f"operations is {_shown(given)}; it must be a list of Get, Put and Delete")
    return cast("tuple[Request, ...]", tuple(given))  # each is checked when its message is made


def one_key(given: object) -> bytes:
    """The key of a step of a transaction. The cluster's own error for an empty key would name the step."""
    key = data("key", given)
    if not key:
        raise InvalidArgumentError("key must not be empty")
    return key


def invocations(given: Iterable[Call]) -> tuple[Call, ...]:
    if not isinstance(given, Iterable):
        raise InvalidArgumentError(f"calls is {_shown(given)}; it must be a list of Call")
    calls = tuple(given)
    for place, call in enumerate(calls):
        if not isinstance(call, Call):
            raise InvalidArgumentError(f"calls[{place}] is {_shown(call)}; it must be a Call")
    return calls


def keys(given: Iterable[Data]) -> list[bytes]:
    if isinstance(given, Data) or not isinstance(given, Iterable):
        raise InvalidArgumentError(f"keys is {_shown(given)}; it must be a list of keys")
    encoded_keys = [key if type(key) is bytes else data(f"keys[{place}]", key) for place, key in enumerate(given)]
    for place, key in enumerate(encoded_keys):  # before the first batch, so that a bad key changes nothing
        if not 0 < len(key) <= KEY_BYTES_MAX:
            raise InvalidArgumentError(
                f"keys[{place}] is {len(key)} bytes long; it must have 1 to {KEY_BYTES_MAX}",
                reason=ErrorReason.TOO_LONG,
            )
    return encoded_keys


def entries(given: Mapping[Any, Any], encode: Callable[[object, object], bytes] | None = None) -> dict[bytes, bytes]:
    if not isinstance(given, Mapping):
        raise InvalidArgumentError(f"entries is {_shown(given)}; it must be a dict of keys and values")
    encoded: dict[bytes, bytes] = {}
    for key, given_value in given.items():
        if encode is not None:
            stored = encode(key, given_value)
        elif type(given_value) is bytes and len(given_value) <= VALUE_BYTES_MAX:  # naming each row takes longer
            stored = given_value
        else:
            stored = value(given_value, f"the value of {key!r:.80}")
        encoded[one_key(key)] = stored
    return encoded


def function(given: object) -> None:
    if not callable(given):
        raise InvalidArgumentError(f"function is {_shown(given)}; it must be one that takes a transaction")


def callback(name: str, given: object, form: str = "without arguments") -> Callable[[], object]:
    if inspect.iscoroutinefunction(given):
        raise InvalidArgumentError(f"{name} is async; it must be an ordinary function {form}")
    if not callable(given):
        raise InvalidArgumentError(f"{name} is {_shown(given)}; it must be an ordinary function {form}")
    return given


def finished(result: R, transaction: object) -> R:
    """The result of a function that `transact` has run. Refuses one that holds a part of the transaction's work."""
    if result is None:
        return result
    if inspect.iscoroutine(result):
        result.close()
        raise InvalidArgumentError("function returned a coroutine that nothing has awaited; nothing was written")
    if is_body_of(result, transaction):
        raise InvalidArgumentError("function has a `yield`, so it did not run; nothing was written")
    if defers_use_of(result, type(transaction)):
        raise InvalidArgumentError(
            "function returned a generator or a map whose calls of the transaction have not run. "
            "Make them in a `for` loop or a list comprehension; nothing was written"
        )
    return result


def new_value(function: Callable[[Any], R | None], old: object) -> R:
    """The result of the function of an `update` or a `rewrite`."""
    result = function(old)
    if result is None:
        raise InvalidArgumentError("function returned None; it must return the value, even if it changes it in place")
    return result


def duration_ms(name: str, given: Duration, most: int = UINT64_MAX) -> int:
    """A duration in whole milliseconds. A timedelta is rounded up, and a timedelta of 0 is refused, because to
    Primatomic's client the number 0 means "never"."""
    if type(given) is int and given == 0:  # nearly always, so it comes first
        return 0
    if not isinstance(given, timedelta):
        return _whole(name, given, "a whole number of milliseconds, or a timedelta", most=most)
    ms = -(given // timedelta(milliseconds=-1))
    if ms < 1:
        raise InvalidArgumentError(f"{name} is {given}; it must be more than 0")
    return _whole(name, ms, most=most)


def limit_ms(name: str, given: Duration | None, purpose_of_none: str, most: int = UINT64_MAX) -> int:
    """An optional time limit, as requests have it: 0 for none. The caller's 0 is refused, because a time that has run
    out must not become unlimited."""
    if given is None:
        return 0
    ms = given if type(given) is int and given < 0 else duration_ms(name, given, most)
    if ms < 1:
        raise InvalidArgumentError(f"{name} is {ms}; it must be more than 0, or None {purpose_of_none}")
    return ms


def max_staleness_ms(given: Duration | None) -> int:
    return limit_ms("max_staleness_ms", given, "for no bound. For no staleness, use Consistency.STRONG", UINT32_MAX)


def run_ms_max(given: Duration | None) -> int:
    return limit_ms("run_ms_max", given, "for no limit")


def ttl_ms(given: Duration | None, purpose_of_none: str = "for no expiry") -> int:
    """The optional TTL of a key, as requests have it: 0 for none."""
    if given is None:
        return 0
    ms = limit_ms("ttl_ms", given, purpose_of_none, TTL_MS_MAX)
    if ms in EXPIRY_TIMES_MS and not isinstance(given, timedelta):
        raise InvalidArgumentError(
            f"ttl_ms is {ms}, which is a point in time; pass that as expire_at. To keep a key's expiry time, "
            "pass keep_expiry=True. For a TTL of over 50 years, pass a timedelta"
        )
    return ms


def touched_ttl_ms(given: Duration | None) -> int:
    """The TTL of `touch`. A None from a missing setting must not remove the key's expiry."""
    if given is None or (type(given) is int and given < 0) or not duration_ms("ttl_ms", given, TTL_MS_MAX):
        raise InvalidArgumentError(f"ttl_ms is {given}; it must be more than 0. To remove a TTL, call persist(key)")
    return ttl_ms(given)


def default_ttl_ms(given: Duration) -> int:
    """The default TTL of a table; 0: none."""
    ms = duration_ms("default_ttl_ms", given, TTL_MS_MAX)
    if ms in EXPIRY_TIMES_MS and not isinstance(given, timedelta):
        raise InvalidArgumentError(f"default_ttl_ms is {ms}, which is a point in time; it must be a duration")
    return ms


def as_ttl(ms: int) -> Duration | None:
    """The argument `ttl_ms` for a number that is known to be a TTL, and in which 0 means no expiry."""
    if ms in EXPIRY_TIMES_MS:
        return timedelta(milliseconds=ms)
    return ms or None


def delay_ms(name: str, given: Duration, most: int) -> int:
    """A timedelta may be the time until a moment that has passed, which counts as no delay."""
    return 0 if isinstance(given, timedelta) and given <= timedelta() else duration_ms(name, given, most)


def within(name: str, given: int, least: int, most: int) -> int:
    return _whole(name, given, least=least, most=most)


def size(name: str, given: int) -> int:
    """A number of bytes or rows, or an offset. The cluster has the upper limit."""
    return _whole(name, given, most=UINT64_MAX)


def row_limit(given: int) -> int:
    """The `limit` of a read."""
    rows = _whole("limit", given, least=-math.inf, most=UINT64_MAX)
    if rows < 1:
        raise InvalidArgumentError(
            f"limit is {rows}; it must be 1 or more. Skip the call for no rows, or pass None for all"
        )
    return rows


def timeout_ms(given: Duration) -> float:
    ms = _milliseconds("timeout_ms", given)
    if not ms > 0:  # and not NaN
        raise InvalidArgumentError(f"timeout_ms is {given}; it must be more than 0")
    return min(ms, TIMEOUT_MS_MAX)


def wait_ms(name: str, given: Duration) -> int:
    """How long to wait for something; 0 or less: not at all."""
    ms = _milliseconds(name, given)
    if math.isnan(ms):
        raise InvalidArgumentError(f"{name} is {given}; it must be a number of milliseconds, or a timedelta")
    return math.ceil(min(max(0, ms), TIMEOUT_MS_MAX))


def version(given: int | None) -> int | None:
    """The value of `if_version`. None: no condition. 0: the key must not exist."""
    wanted = "a version, 0 for a missing key, or None for no condition"
    return None if given is None else _whole("if_version", given, wanted, most=UINT64_MAX)


def count(name: str, given: int, most: int, otherwise: str) -> int:
    """A number of rows or bytes. `otherwise` says what 0 stands for."""
    if type(given) is int and 0 <= given <= most:  # nearly always, and the text takes long to format
        return given
    return _whole(name, given, most=most, limits=f"it must be 1 to {most}, or 0 {otherwise}")


def rate(given: int) -> int:
    """A number of rows per second."""
    limits = f"it must be 1 to {UINT32_MAX}, or None for no limit"
    return _whole("rate", given, least=1, most=UINT32_MAX, limits=limits)


def number(name: str, given: int) -> int:
    """An integer that a counter can hold."""
    return _whole(name, given, least=1 - (1 << 63), most=(1 << 63) - 1)


def positive(name: str, given: int) -> int:
    """A number of shards or replicas. The cluster has the upper limit."""
    return min(_whole(name, given, least=1), UINT32_MAX)


def flag(name: str, given: bool) -> bool:
    """True or False. Other values are refused: "false" would count as True."""
    if not isinstance(given, bool):
        raise InvalidArgumentError(f"{name} is {_shown(given)}; it must be True or False")
    return given


def consistency(given: int) -> Consistency:
    if isinstance(given, Consistency):
        return given
    try:
        return Consistency(given)
    except ValueError as error:
        names = " or ".join(f"Consistency.{level.name}" for level in Consistency)
        raise InvalidArgumentError(f"consistency is {given!r}; write {names}") from error


def _utf8(name: str, given: str, otherwise: str = "") -> bytes:
    try:
        return given.encode("utf-8")
    except UnicodeEncodeError as error:
        where = f"a lone surrogate at {error.start}"
        raise InvalidArgumentError(f"{name} holds {where}, which is not text{otherwise}") from error


def _milliseconds(name: str, given: object) -> float:
    if type(given) is int or type(given) is float:  # checks against `Real` and `Integral` are slow
        return given
    if isinstance(given, timedelta):
        return given / timedelta(milliseconds=1)
    if isinstance(given, Real) and not isinstance(given, Integral):  # numpy's, too
        return float(given)
    return _whole(name, given, "a number of milliseconds, or a timedelta", least=-math.inf)


def _whole(
    name: str,
    given: Any,
    wanted: str = "a whole number",
    *,
    least: float = 0,
    most: float = math.inf,
    limits: str = "",
) -> int:
    """A whole number within limits. numpy's integers and floats such as 5.0 count, too; True and False do not."""
    if type(given) is int and least <= given <= most:
        return given
    whole: int | None = None
    if isinstance(given, float) and given.is_integer():
        whole = int(given)
    elif not isinstance(given, bool):
        with suppress(TypeError):
            whole = operator.index(given)
    if whole is None:
        raise InvalidArgumentError(f"{name} is {_shown(given)}; it must be {wanted}")
    if whole < least:
        raise InvalidArgumentError(f"{name} is {given}; {limits or f'it must be {least} or more'}")
    if whole > most:
        raise InvalidArgumentError(
            f"{name} is {whole}; {limits or f'the limit is {most}'}", reason=ErrorReason.NUMBER_TOO_LARGE
        )
    return whole


def _shown(given: object) -> str:
    """A number or None itself. Of anything else only the type, because it may be long or secret."""
    return repr(given) if given is None or isinstance(given, int | float) else f"of type {type(given).__name__}"
