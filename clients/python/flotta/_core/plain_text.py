"""Makes untrusted text and bytes safe to print."""

from __future__ import annotations

from flotta_runtime.plain_text import printable

__all__ = ["printable", "shown", "single_line"]


def shown(data: bytes) -> str:
    """Bytes as readable text."""
    return printable(data.decode("utf-8", "backslashreplace"))


def single_line(data: bytes) -> str:
    """Readable text without line ends and tabs, for a line with a tab between key and value."""
    return shown(data).replace("\r", "\\r").replace("\n", "\\n").replace("\t", "\\t")
