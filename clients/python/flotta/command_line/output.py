"""Standard output that ends the command cleanly when the reader has gone or the disk is full."""

from __future__ import annotations

import io
import os
import sys
from typing import Any, TextIO

from flotta._core.plain_text import shown
from flotta.command_line.support import Exit


class _Output(io.RawIOBase):
    """After an error it accepts everything and writes nothing, because the interpreter flushes once more at its end."""

    def __init__(self, descriptor: int) -> None:
        self._file = io.FileIO(descriptor, "wb", closefd=False)
        self._failed = False

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return self._file.isatty()

    def fileno(self) -> int:
        return self._file.fileno()

    def write(self, data: Any, /) -> int | None:
        if self._failed:
            return len(data)
        try:
            return self._file.write(data)
        except BrokenPipeError:
            self._failed = True
            raise SystemExit(Exit.OK) from None  # the reader, such as `head`, has seen enough
        except OSError as error:
            self._failed = True
            print(f"flotta: the output cannot be written: {error.strerror}", file=sys.stderr)
            raise SystemExit(Exit.FAILED) from None


def output(before: TextIO) -> TextIO:
    """The output to use in place of `before`, which is `sys.stdout`. Characters that its encoding lacks are escaped.
    Returns `before` itself if it is no file: a program that runs `main` may have replaced `sys.stdout`."""
    try:
        raw = _Output(before.fileno())
    except io.UnsupportedOperation:
        return before
    return io.TextIOWrapper(
        io.BufferedWriter(raw), encoding=before.encoding, errors="backslashreplace", line_buffering=raw.isatty()
    )


def nowhere() -> TextIO:
    """Replaces an output that was closed before the start."""
    return io.TextIOWrapper(io.BufferedWriter(io.FileIO(os.devnull, "wb")), encoding="utf-8", errors="backslashreplace")


def write_value(value: bytes) -> None:
    """Write the bytes of a value and a line end. On a terminal, or if the output takes only text, bytes that cannot be
    shown are escaped."""
    buffer = getattr(sys.stdout, "buffer", None)
    if buffer is None or sys.stdout.isatty():
        print(shown(value))
        return
    sys.stdout.flush()
    buffer.write(value + b"\n")
    buffer.flush()
