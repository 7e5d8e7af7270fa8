"""Splits a cache's bulk writes into requests that are small enough for a short timeout."""

from __future__ import annotations

from collections.abc import Iterator

KEYS_PER_WRITE = 1_000
BYTES_PER_WRITE = 1 << 20


def chunk_rows(rows: list[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
    start = size = 0
    for end, (key, value) in enumerate(rows):
        if end - start == KEYS_PER_WRITE or (size and size + len(key) + len(value) > BYTES_PER_WRITE):
            yield rows[start:end]
            start = end
            size = 0
        size += len(key) + len(value)
    yield rows[start:]
