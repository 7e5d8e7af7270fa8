"""Which rows of a table are a Django cache's, so that `clear` and `delete_pattern` delete no others.

A key's *head* is the text that `KEY_FUNCTION` puts before all keys of one version: `prefix:version:` by default.

If a row's key is shortened, its value is a pickle, 0xff, the full key and 0xff. Unpickling ignores that trailer.
"""

from __future__ import annotations

import os.path
import re
from collections.abc import Callable

from flotta_cluster.ranges import after_prefix

from flotta import InvalidArgumentError, Table
from flotta.contrib._tables import KEPT_KEY_BYTES, fit_key

# A function may hash all keys, or only long ones. These have nothing in common before or after that.
_SAMPLE_KEYS = (*"abcxyz0189", "Sample key", "k" * 2_000)
_SAMPLE_VERSION = 918_273_645
_DELIMITER = b"\xff"  # no text has it, and no pickle ends with it
MakeKey = Callable[[str, int | None], str]  # takes a key and a version; None is the cache's own


class CacheRows:
    """The rows of a cache's own version, and those of all integer versions."""

    def __init__(self, make_key: MakeKey) -> None:
        self._own_head = _head(make_key, None)
        self._before, version, after = _head(make_key, _SAMPLE_VERSION).partition(b"%d" % _SAMPLE_VERSION)
        if not self._own_head or not self._before:
            raise InvalidArgumentError(
                "clear cannot tell this cache's keys from other rows, because KEY_FUNCTION gives them no prefix; "
                'make it return f"{key_prefix}:{version}:" followed by the key or its hash'
            )
        self._any_head = re.compile(re.escape(self._before) + rb"-?\d+" + re.escape(after)) if version else None

    def delete(self, table: Table[bytes]) -> None:
        """Each version goes at once, however many keys it has."""
        table.delete_range(self._own_head, count=False)
        start = self._before + b"-"
        while head := self._next_head(table, start):
            table.delete_range(head, count=False)
            start = after_prefix(head)

    def _next_head(self, table: Table[bytes], start: bytes) -> bytes | None:
        end = after_prefix(self._before + b"9")
        if self._any_head is None or start >= end:
            return None
        for row in table.scan(self._before, start=start, end=end, keys_only=True):
            if match := self._any_head.match(row.key):
                return match[0]
        return None


def key_trailer(full_key: str) -> bytes:
    """What follows the pickle in this key's row. Empty unless the row's key is shortened."""
    data = full_key.encode(errors="surrogatepass")
    return b"" if fit_key(data) == data else _DELIMITER + data + _DELIMITER


def key_in_trailer(value: bytes) -> bytes | None:
    """None for a row that an earlier release has written."""
    if not value.endswith(_DELIMITER):
        return None
    return value.rsplit(_DELIMITER, 2)[1]


def _head(make_key: MakeKey, version: int | None) -> bytes:
    head = os.path.commonprefix([make_key(key, version) for key in _SAMPLE_KEYS])  # noqa: RUF071 - not paths
    return head.encode(errors="surrogatepass")[:KEPT_KEY_BYTES]
