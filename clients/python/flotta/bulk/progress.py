"""Shows the progress of a load or an export on stderr: one changing line on a terminal, elsewhere a line every 30 s."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import TextIO

from flotta._core.plain_text import printable

TERMINAL_EVERY_S = 0.5
LOG_EVERY_S = 30.0


class ProgressLine:
    """Shows the progress of a load or an export on stderr."""

    def __init__(self, to: TextIO, clock_s: Callable[[], float] = time.monotonic, *, is_hidden: bool = False) -> None:
        self._to = to
        self._terminal = to.isatty()
        self._clock_s = clock_s
        delay_s = 0 if self._terminal else LOG_EVERY_S
        self._next_s = math.inf if is_hidden else clock_s() + delay_s
        self._width = 0  # of the line; it is erased with spaces, since a Windows console may not know escape codes

    def update(self, text: str) -> None:
        """May be called often; shows only some of the texts."""
        now_s = self._clock_s()
        if now_s < self._next_s:
            return
        self._next_s = now_s + (TERMINAL_EVERY_S if self._terminal else LOG_EVERY_S)
        text = printable(text).replace("\n", " ")
        self._to.write(f"\r{text[:100].ljust(self._width)}" if self._terminal else f"flotta: {text}\n")
        self._to.flush()
        self._width = len(text[:100])

    def end(self) -> None:
        """Clear the line of a terminal."""
        if self._terminal and self._width:
            self._to.write(f"\r{' ' * self._width}\r")
            self._to.flush()
