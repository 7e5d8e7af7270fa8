"""Makes untrusted text and bytes safe to print."""

from __future__ import annotations

from flotta_runtime.plain_text import printable

__all__ = ["printable", "shell_key", "shown", "single_line"]


def shown(data: bytes) -> str:
    """Bytes as readable text."""
    return printable(data.decode("utf-8", "backslashreplace"))


def single_line(data: bytes) -> str:
    """Readable text without line ends and tabs, for a line with a tab between key and value."""
    return shown(data).replace("\r", "\\r").replace("\n", "\\n").replace("\t", "\\t")


def shell_key(key: bytes) -> str:
    """A key on one line, unlike any other key. One that needs escapes is a shell word such as `$'a\\nb'`."""
    text = single_line(key)
    if text.encode() == key and not text.startswith(("$'", "b'")):
        return text
    if b"\0" in key:  # a shell would cut the word there, and so name another key
        return repr(key)
    escaped = key.decode("latin-1").encode("unicode_escape").decode("ascii").replace("'", "\\'")
    return f"$'{escaped}'"
