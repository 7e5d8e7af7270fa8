"""Shared by all commands: exit codes, errors, addresses, keys and values, durations."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import enum
import os
import stat
import sys
from collections.abc import Coroutine, Iterator
from contextvars import ContextVar
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO, NoReturn, TypedDict, TypeVar

import click
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.requests.request_limits import VALUE_BYTES_MAX
from flotta_cluster.times import parse_duration

from flotta import errors
from flotta._core.plain_text import printable
from flotta.command_line import endpoints
from flotta.command_line.config import EndpointError

T = TypeVar("T")
ROOT_FLAGS: ContextVar[endpoints.Flags] = ContextVar("flotta_root_flags", default=endpoints.NO_FLAGS)
"""The options before the command."""
READ_HINT = "a read got no answer; try again, or increase --timeout"
WRITE_HINT = "a write may have happened: read the key before retrying"
NOTHING_DONE = "nothing was done; "
"""The beginning of hints that only holds if no part of the work is done."""
KEY_HINT = "nothing was done; `flotta get KEY --head` shows the current version"
UPGRADE_HINT = f"{NOTHING_DONE}see docs/reference/upgrading.md"
REFUSED_HINT = (
    "nothing was done; if the table has moved to another cluster, write there, because the two cannot be merged; "
    "otherwise `flotta table list` shows the options of each table, and `flotta table set` changes them"
)
USAGE_HINT = "nothing was done; correct the value above; `flotta COMMAND --help` describes each option"
_COUNTER_HINT = f"{NOTHING_DONE}`flotta get KEY --table TABLE` shows the current value"
_HINTS_BY_REASON: dict[str, str] = {
    ErrorReason.EXPIRY_PASSED: f"{NOTHING_DONE}give a time in the future, or delete the key with `flotta del`",
    ErrorReason.NOT_A_NUMBER: _COUNTER_HINT,
    ErrorReason.OUT_OF_BOUNDS: _COUNTER_HINT,
}
"""For refusals to which the hint of their class does not apply."""
TOO_LONG_HINT = "nothing was done; split it across several keys"
TABLE_HINT = "nothing was done; `flotta table list` shows the tables that your FLOTTA_TOKEN may read"
INDEX_HINT = "`flotta index list --table TABLE` shows the fields and state of each index"
PERMISSION_HINT = (
    "nothing was done; set a token in FLOTTA_URL, FLOTTA_TOKEN, FLOTTA_TOKEN_FILE or the configuration file, "
    "or in `mirror_token` if a mirror's source refused; "
    "`flotta credential list` shows each credential's permissions there, and `flotta credential grant` adds one"
)
ADMIN_KEY_HINT = "provide the admin key in FLOTTA_ADMIN_API_KEY, --admin-key-file FILE, or the configuration file"
BUSY_HINT = "nothing was done; try again later, or increase --timeout"
BROKEN_HINT = "see `flotta status`, and the logs of the process named above"
CERTIFICATE_HINT = (
    "replace that certificate, or correct the clock; running processes pick up a new file without a restart"
)
CONFIG_HINT = (
    "`flotta --help-all` explains where addresses come from; the configuration file is ~/.config/flotta/config.toml "
    "unless you use --config"
)


class Exit(enum.IntEnum):
    """The exit codes of the command line."""

    OK = 0
    NOT_FOUND = 1  # no such key, table, node, shard or operation; `status`, `check`: a problem; `may-restart`: not now
    USAGE = 2  # the request cannot succeed as it is
    CONDITION = 3  # a condition did not hold, such as --if-version; for `--wait`: the operation was cancelled
    UNAVAILABLE = 4  # try again later; only `load` may have written keys, and an admin request may have started
    UNKNOWN = 5  # no answer came: the write may have happened
    FAILED = 6  # something broke; for `--wait`: the operation failed


NOT_FOUND_HINT = "`flotta nodes`, `flotta shards` and `flotta ops` list what exists"


def fail(message: str, code: Exit, hint: str = "") -> NoReturn:
    """Print the error and a hint, and end the command."""
    print(f"flotta: {printable(message)}", file=sys.stderr)
    if hint:
        print(f"        {printable(hint)}", file=sys.stderr)
    raise SystemExit(int(code))


def confirm_by_typing(word: str, warning: str) -> None:
    """End the command unless the user types `word`."""
    if click.prompt(f"{warning} Type `{word}` to continue", err=True).strip() != word:
        fail("nothing was done", Exit.CONDITION)


def run(
    work: Coroutine[Any, Any, T],
    where: endpoints.Endpoints,
    unreachable_hint: str = "",
    unknown_hint: str = WRITE_HINT,
) -> T:
    """Run the work of a command. An expected error ends it with its exit code and a hint."""
    with explained(unreachable_hint or gateway_hint(where), unknown_hint):
        return asyncio.run(work)


@contextlib.contextmanager
def explained(
    unreachable_hint: str,
    unknown_hint: str = WRITE_HINT,
    condition_hint: str = KEY_HINT,
    not_found_hint: str = NOT_FOUND_HINT,
    *,
    in_parts: bool = False,
) -> Iterator[None]:
    """Within the block, an expected error ends the command with its exit code and a hint. `in_parts`: a part of the
    work may be done by then."""
    explanations: dict[type[Exception], tuple[Exit, str]] = {  # subclasses before their base classes
        EndpointError: (Exit.USAGE, CONFIG_HINT),
        errors.NotFoundError: (Exit.NOT_FOUND, not_found_hint),
        errors.NoTableError: (Exit.NOT_FOUND, TABLE_HINT),
        errors.NoIndexError: (Exit.NOT_FOUND, INDEX_HINT),
        errors.DuplicateError: (Exit.CONDITION, INDEX_HINT),
        errors.PermissionDeniedError: (Exit.USAGE, PERMISSION_HINT),
        errors.NotAllowedError: (Exit.USAGE, ADMIN_KEY_HINT),
        errors.InvalidArgumentError: (Exit.USAGE, USAGE_HINT),
        errors.AlreadyExistsError: (Exit.CONDITION, condition_hint),
        errors.VersionMismatchError: (Exit.CONDITION, condition_hint),
        errors.UpgradeRequiredError: (Exit.CONDITION, UPGRADE_HINT),
        errors.PreconditionFailedError: (
            Exit.CONDITION,
            REFUSED_HINT if condition_hint is KEY_HINT else condition_hint,
        ),
        errors.RateLimitedError: (Exit.UNAVAILABLE, BUSY_HINT),
        errors.CertificateError: (Exit.UNAVAILABLE, CERTIFICATE_HINT),
        errors.UnansweredReadError: (Exit.UNKNOWN, READ_HINT if unknown_hint is WRITE_HINT else unknown_hint),
        errors.UnavailableError: (Exit.UNAVAILABLE, unreachable_hint),
        errors.OutcomeUnknownError: (Exit.UNKNOWN, unknown_hint),
        errors.FlottaError: (Exit.FAILED, BROKEN_HINT),
    }
    try:
        yield
    except tuple(explanations) as error:
        code, hint = next(explanation for kind, explanation in explanations.items() if isinstance(error, kind))
        if isinstance(error, errors.FlottaError):
            hint = _HINTS_BY_REASON.get(error.reason, hint)
        fail(str(error), code, hint.removeprefix(NOTHING_DONE) if in_parts else hint)


def print_warning(text: str) -> None:
    print(printable(f"warning: {text}"), file=sys.stderr)


def gateway_hint(where: endpoints.Endpoints) -> str:
    """The hint for when no gateway answers."""
    return start_hint(where.gateway_from, f"one with --gateway (gateway address from {where.gateway_from})")


def start_hint(source: str, what: str) -> str:
    """The hint for an unreachable address from `source`. `what` the user can specify instead."""
    general = f"see `flotta status`; start a cluster with `flotta dev`, or specify {what}"
    return endpoints.local_server_hint(source) or general


def find(*, sends_token: bool = True, **flags: Any) -> endpoints.Endpoints:
    """The addresses for a command. `flags` are the options that the command has, None if they were not given. Ends the
    command if an address for one of them is missing, or if it `sends_token` to a gateway and that is not possible."""
    try:
        where = endpoints.find(replace(ROOT_FLAGS.get(), **flags), needs=tuple(flags))
        if sends_token and "gateway" in flags:
            _ = where.token
    except EndpointError as error:
        fail(str(error), Exit.USAGE, CONFIG_HINT)
    return where


class KeyRange(TypedDict, total=False):
    """The arguments of an SDK call that select its rows."""

    prefix: bytes
    start: bytes
    end: bytes


def key_range(prefix: str | None, start: str | None = None, end: str | None = None) -> KeyRange:
    """The range flags that were given, as they were typed, whatever the encoding of the terminal. The SDK checks
    them."""
    given = KeyRange()
    if prefix is not None:
        given["prefix"] = os.fsencode(prefix)
    if start is not None:
        given["start"] = os.fsencode(start)
    if end is not None:
        given["end"] = os.fsencode(end)
    return given


def value_bytes(value: str | None, file: Path | None) -> bytes:
    """The value from the argument, from a file, or from standard input if that is not a terminal."""
    if value is not None and file is not None:
        fail("pass VALUE or --file, not both", Exit.USAGE, "omit one of them")
    if value is not None:
        return os.fsencode(value)
    if file is not None and str(file) != "-":
        try:
            with file.open("rb") as source:
                return _value_of(source)
        except OSError as error:
            fail(f"--file {file}: {error.strerror}", Exit.USAGE, "pass a readable file, or - for stdin")
    if sys.stdin is None or (file is None and not _is_piped()):
        fail("no value given", Exit.USAGE, 'pass VALUE ("" for an empty one) or --file PATH, or pipe it in')
    return _value_of(sys.stdin.buffer)


def _value_of(source: BinaryIO) -> bytes:
    """The whole input. Reading stops when it is too long, because it may never end."""
    data = source.read(VALUE_BYTES_MAX + 1)
    if len(data) > VALUE_BYTES_MAX:
        fail(f"value is longer than {VALUE_BYTES_MAX} bytes, which is the limit", Exit.USAGE, TOO_LONG_HINT)
    return data


def _is_piped() -> bool:
    """Whether standard input may have a value. A terminal has none, nor does /dev/null, which a command in a container
    has without the option -i, whatever was piped to it."""
    try:
        return not stat.S_ISCHR(os.fstat(sys.stdin.fileno()).st_mode)
    except OSError:  # a program that runs this may have put something there that is no file
        return not sys.stdin.isatty()


def as_json(name: str, data: bytes) -> dict[str, str]:
    """Bytes as JSON fields: always in base64, and as text if they are UTF-8."""
    members = {f"{name}_base64": base64.b64encode(data).decode("ascii")}
    with contextlib.suppress(UnicodeDecodeError):
        members[name] = data.decode("utf-8")
    return members


def token_text(token: bytes) -> str:
    """A token that a later command can continue with."""
    return base64.urlsafe_b64encode(token).decode("ascii")


def token_bytes(text: str, flag: str) -> bytes:
    """The token that was given with `flag`."""
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except ValueError:
        fail(f"{flag} is not a token", Exit.USAGE, "use the token that the previous command printed, or omit it")


COMPLETION_TIMEOUT_MS = 500
DURATION_HINT = "for example: 90s, 15m, 2h, 7d or 250ms"


def duration_ms(text: str, flag: str, *, may_be_zero: bool = False) -> int:
    """The duration that was given with `flag`, in milliseconds."""
    try:
        given_ms = parse_duration(text)
    except ValueError as error:
        fail(f"{flag} {error}", Exit.USAGE, DURATION_HINT)
    if not given_ms and not may_be_zero:
        fail(f"{flag} {text!r} must be greater than 0", Exit.USAGE, DURATION_HINT)
    return given_ms


def complete_from_map(kind: str, incomplete: str) -> list[str]:
    """For completion in the shell: ids of "nodes", "shards" or "both" that begin with `incomplete`. Empty if no
    coordinator answers at once."""
    try:
        where = endpoints.find(ROOT_FLAGS.get(), needs=("coordinators",))
    except EndpointError:  # stay quiet during completion; running the command reports the error
        return []
    from flotta.command_line.overview import gather

    secrets = where.coordinator_secrets()
    try:
        overview = asyncio.run(gather((), where.coordinators, COMPLETION_TIMEOUT_MS, where.tls, secrets=secrets))
    except (errors.PermissionDeniedError, errors.UpgradeRequiredError):
        return []
    names = [node.node_id for node in overview.nodes] if kind in ("nodes", "both") else []
    names += [shard.shard_id for shard in overview.shards] if kind in ("shards", "both") else []
    return [name for name in names if name.startswith(incomplete)]
