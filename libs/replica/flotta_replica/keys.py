"""The layout of a space: the first byte of a key says what kind of row it is.

Invariant: only the machine writes rows under `META`. A snapshot has them in its header, not among its rows.
"""

from __future__ import annotations

META = b"m"  # applied index, term, group time, revision base, members
META_END = b"n"
DATA = b"d"
INDEX = b"i"
DEDUP = b"q"
TTL = b"t"
TABLES = b"n"

META_STATE = b"ma"
META_MEMBERS = b"mm"

TABLE_NAME_BYTES_MAX = 255


def table_prefix(name: str) -> bytes:
    """The key prefix of a named table. No table's prefix begins with that of another."""
    encoded = name.encode()
    if not 0 < len(encoded) <= TABLE_NAME_BYTES_MAX:
        raise ValueError(f"table name must have 1 to {TABLE_NAME_BYTES_MAX} bytes, not {len(encoded)}")
    return TABLES + bytes((len(encoded),)) + encoded


def prefix_end(prefix: bytes) -> bytes | None:
    """The first key after all keys with the prefix; None if there is none."""
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return None
    return stripped[:-1] + bytes((stripped[-1] + 1,))
