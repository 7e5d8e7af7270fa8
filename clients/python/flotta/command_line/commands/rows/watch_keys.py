"""`flotta watch`: prints changes of keys as they happen.

Invariant: the token that the command prints on exit covers exactly the changes that were written completely. So a
signal interrupts only the waits for the cluster, never the step from a write to its token.
"""

from __future__ import annotations

import codecs
import contextlib
import json
import math
import os
import select
import signal
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from typing import Annotated, Any, Self, TextIO

from flotta_cluster.hashing import DEFAULT_TABLE

from flotta._core.plain_text import single_line
from flotta._sync.watches.watches import Watch
from flotta.changes import Change
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Table, Timeout
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import (
    Exit,
    as_json,
    explained,
    fail,
    find,
    gateway_hint,
    token_bytes,
    token_text,
)
from flotta.errors import CompactedError

KEYBOARD_SIGNALS = ("SIGINT", "SIGBREAK")  # Ctrl-C, and Ctrl-Break on Windows
DEFERRED_SIGNALS = (*KEYBOARD_SIGNALS, "SIGTERM", "SIGHUP")
POLL_MS = 250  # how often a wait checks that the reader is still there
GRACE_S = 1.0  # after a signal, the reader has this long to take the rest of a change
ATOMIC_BYTES = getattr(select, "PIPE_BUF", 512)  # a writable pipe takes this much at once, without blocking

Prefix = Annotated[str | None, Argument(metavar="[PREFIX]", help="Only keys with this prefix.")]
After = Annotated[str | None, Option("--after", metavar="TOKEN", help="Resume a watch from the token it printed.")]
Present = Annotated[bool, Option("--present", help="Print the existing rows first.")]
Count = Annotated[
    int | None, Option("--count", "-n", min=1, metavar="N", help="Exit after N changes, not counting existing rows.")
]


def watch(
    prefix: Prefix = None,
    after: After = None,
    present: Present = False,
    count: Count = None,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "5s",
    json_: Json = False,
) -> None:
    """Stream changes to keys as they happen.

    Runs until Ctrl-C. Each line has tab-separated fields: `put` with the key and value, `delete` with the key, or
    `clear` with a deleted key range.

    With --json, each line is one change, which may cover many rows, and includes the token to resume after it. With
    both --json and --present, the existing rows are followed by a line that has no rows and carries the first token.

    --timeout applies to the first response. If the connection is lost later, the watch resumes on the next gateway that
    responds. If only some of the existing rows were printed by then, it prints a `clear` and then all of them again.
    Exits with code 3 if the cluster can no longer deliver every change.

    Examples:
        flotta watch order: --table orders
        flotta watch deploy:state --present --json
    """
    where = find(gateway=gateway)
    token = None if after is None else token_bytes(after, "--after")
    with (
        _Signals() as signals,
        client_of(where, timeout) as client,
        explained(gateway_hint(where), "nothing was read; try again"),
    ):
        watch_rows = partial(client.table(table).watch, after=token, present=present)
        changes = watch_rows() if prefix is None else watch_rows(os.fsencode(prefix))
        printer = _Printer(changes, signals)
        try:
            printer.run(count, json_)
        except KeyboardInterrupt:
            pass
        except CompactedError as error:
            printer.token = b""
            hint = "changes are missing: read the rows again with --present, or omit --after"
            fail(str(error), Exit.CONDITION, hint)
        finally:
            if printer.token:
                printer.note(f"continue with --after {token_text(printer.token)}")


class _Signals:
    """Defers signals to the next `interruptible` block, where they raise KeyboardInterrupt. SIGTERM and SIGHUP
    are delivered again at the end, so that the parent process sees which signal ended the command."""

    def __init__(self) -> None:
        self.deadline_s = math.inf  # for output; set by the first signal
        self._received: int | None = None
        self._is_interruptible = False
        self._handlers = contextlib.ExitStack()

    def __enter__(self) -> Self:
        if threading.current_thread() is threading.main_thread():
            for number in signal.Signals:
                if number.name in DEFERRED_SIGNALS and signal.getsignal(number) is not signal.SIG_IGN:
                    self._handlers.callback(signal.signal, number, signal.signal(number, self._handle))
        return self

    def __exit__(self, *_: object) -> None:
        self._handlers.close()
        if self._received is not None and signal.Signals(self._received).name not in KEYBOARD_SIGNALS:
            signal.raise_signal(self._received)

    def _handle(self, number: int, _: object) -> None:
        if self._received is None:  # `timeout` and shells send a signal twice, which must not interrupt the cleanup
            self._received = number
            self.deadline_s = time.monotonic() + GRACE_S
            if self._is_interruptible:
                raise KeyboardInterrupt

    @contextlib.contextmanager
    def interruptible(self) -> Iterator[None]:
        try:
            self._is_interruptible = True
            if self._received is not None:
                raise KeyboardInterrupt
            yield
        finally:
            self._is_interruptible = False


class _Stream:
    """Unbuffered output that waits for its reader in poll(2), so that a stalled reader cannot block the exit."""

    def __init__(self, stream: TextIO, signals: _Signals) -> None:
        self._stream = stream
        self._signals = signals
        self._poll: Any = None
        with contextlib.suppress(AttributeError, OSError):  # a replaced stream has no descriptor
            self._file = getattr(stream.buffer, "raw", stream.buffer)
            self._encoder = codecs.getincrementalencoder(stream.encoding or "utf-8")("backslashreplace")
            if sys.platform != "win32":
                poll = select.poll()
                poll.register(stream, select.POLLOUT)
                self._poll = poll

    def has_reader(self) -> bool:
        if sys.platform == "win32" or self._poll is None:
            return True
        return not any(events & (select.POLLERR | select.POLLHUP) for _, events in self._poll.poll(0))

    def print(self, text: str) -> bool:
        """Whether all of `text` was written. If not, a pipe ends with a whole line, unless that line is very long."""
        if self._poll is None:
            print(text, file=self._stream, flush=True)
            return True
        data = self._encoder.encode(f"{text}\n")
        start = 0
        while start < len(data):
            if self._poll.poll(POLL_MS):
                end = data.rfind(b"\n", start, start + ATOMIC_BYTES) + 1 or start + ATOMIC_BYTES
                start += self._file.write(data[start:end]) or 0
            if time.monotonic() >= self._signals.deadline_s:
                break
        return start == len(data)


class _Printer:
    """Prints a watch. `token` is the position after the last change that was written completely."""

    def __init__(self, changes: Watch, signals: _Signals) -> None:
        self.token = changes.token
        self._changes = changes
        self._signals = signals
        self._out = _Stream(sys.stdout, signals)
        self._err = _Stream(sys.stderr, signals)

    def run(self, count: int | None, json_: bool) -> None:
        with contextlib.ExitStack() as stack:
            with self._signals.interruptible():
                changes = stack.enter_context(self._changes)
            self.token = changes.token
            if sys.stderr.isatty():  # scripts take the token from standard error, and expect nothing else there
                self.note("watching; press Ctrl-C to stop")
            while count != 0 and self._out.has_reader():
                with self._signals.interruptible():
                    change = changes.next(timeout_ms=POLL_MS)
                token = changes.token
                if change is not None:
                    lines = [json.dumps(_as_object(change) | {"token": token_text(token)})] if json_ else _lines(change)
                    if lines and not self._out.print("\n".join(lines)):
                        return
                    if count is not None and change.revision:
                        count -= 1
                self.token = token

    def note(self, text: str) -> None:
        with contextlib.suppress(OSError):  # the terminal may be closed, or with 2>&1 the reader may have exited
            self._err.print(f"flotta: {text}")


def _lines(change: Change) -> list[str]:
    cleared = [f"clear\t{single_line(low)}\t{single_line(high or b'')}" for low, high in change.cleared]
    return cleared + [
        f"delete\t{single_line(key)}" if value is None else f"put\t{single_line(key)}\t{single_line(value)}"
        for key, value in change.rows
    ]


def _as_object(change: Change) -> dict[str, Any]:
    rows = [
        as_json("key", key) | ({"deleted": True} if value is None else as_json("value", value))
        for key, value in change.rows
    ]
    cleared = [as_json("start", low) | as_json("end", high or b"") for low, high in change.cleared]
    shard = {"shard_index": change.shard_index, "shard_count": change.shard_count}
    return {"revision": change.revision, "time_ms": change.time_ms, **shard, "cleared": cleared, "rows": rows}
