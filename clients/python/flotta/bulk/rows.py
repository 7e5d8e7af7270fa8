"""A row of a file, with checked fields."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX

from flotta._core.arguments import EXPIRY_TIMES_MS
from flotta.bulk.fields import BadInput, UnknownColumns, bytes_of
from flotta.bulk.mangled_cells import is_mangled, whole_number
from flotta.bulk.row_warnings import RowWarning, cell_warnings, expiry_warnings, key_warnings
from flotta.bulk.splitting import COMMENT

FIELDS = ("key", "value", "key_base64", "value_base64", "ttl_ms", "expire_time_ms")
IGNORED = ("version", "create_time_ms", "update_time_ms")
"""Further fields in the output of `flotta scan --json`. They are ignored, because the cluster sets them."""
LIKELY_EXPIRY_TIMES_MS = range(10**11, 10**14)
"""The years 1973 to 5138. Any current time in seconds is below this range, and in microseconds above it."""


class Row(NamedTuple):
    """The content of a row, and the number of the line where it begins."""

    line: int
    key: bytes
    value: bytes
    ttl_ms: int = 0
    """Counts from the time of loading; 0: `expire_time_ms` counts."""
    expire_time_ms: int = 0
    """Since 1970. If both are 0, the table's default TTL applies, unless `persist` is set."""
    persist: bool = False
    """The file has an explicit 0 as the expiry, so the row never expires."""
    warnings: tuple[RowWarning, ...] = ()

    def ends_ms(self, now_ms: int) -> int:
        """When the row expires if it is written now; 0: the file gives it no end."""
        return now_ms + self.ttl_ms if self.ttl_ms else self.expire_time_ms


def row_of(fields: Mapping[str, object], line: int) -> Row:
    """The row in the fields of a line. BadInput if a field is wrong."""
    where = f"line {line}"
    for name in fields:
        if name not in FIELDS and name not in IGNORED:
            problem = f"unknown field {name[:40]!r}; the valid fields are {', '.join(FIELDS)}"
            raise UnknownColumns(f"line {line}: {problem}", list(fields))
    key = bytes_of(fields, "key", where)
    if not 0 < len(key) <= KEY_BYTES_MAX:
        raise BadInput(f"line {line}: key has {len(key)} bytes; it must have 1 to {KEY_BYTES_MAX}")
    ttl_ms = _number(fields, "ttl_ms", line)
    if ttl_ms > TTL_MS_MAX:
        raise BadInput(f"line {line}: ttl_ms is {ttl_ms}; the limit is {TTL_MS_MAX}")
    expire_time_ms = _number(fields, "expire_time_ms", line)
    if ttl_ms in EXPIRY_TIMES_MS:
        raise BadInput(f"line {line}: ttl_ms is {ttl_ms}, which is a point in time; use expire_time_ms for that")
    if ttl_ms and expire_time_ms:
        raise BadInput(f"line {line}: ttl_ms and expire_time_ms are mutually exclusive; omit one of them")
    value = bytes_of(fields, "value", where)
    if len(value) > VALUE_BYTES_MAX:
        raise BadInput(f"line {line}: value has {len(value)} bytes; the limit is {VALUE_BYTES_MAX}")
    has_expiry_field = any(fields.get(name) not in (None, "") for name in ("ttl_ms", "expire_time_ms"))
    persist = has_expiry_field and not ttl_ms and not expire_time_ms
    return Row(line, key, value, ttl_ms, expire_time_ms, persist)


def checked_row(fields: Mapping[str, object], line: int, *, is_csv: bool) -> Row:
    """Like `row_of`, with warnings. Rejects what is probably not what its author meant."""
    key = _text(fields, "key")
    value = _text(fields, "value")
    for name, cell in (("key", key), ("value", value)):
        if is_csv and is_mangled(cell):
            raise BadInput(
                f"line {line}: {name} is {cell!r}, which looks like a {name} that a spreadsheet has changed; format "
                f"the column as text, or add --as-is if the {name} is correct"
            )
    if is_csv and COMMENT.match(key):
        raise BadInput(f"line {line} looks like a comment; remove it, or add --as-is if it is a row")
    row = row_of(fields, line)
    if row.expire_time_ms and row.expire_time_ms not in LIKELY_EXPIRY_TIMES_MS:
        raise BadInput(
            f"line {line}: expire_time_ms is {row.expire_time_ms}, which is not a time of this era; write milliseconds "
            "since 1970, not seconds, or add --as-is if it is correct"
        )
    warnings = [*key_warnings(key), *expiry_warnings(row.ttl_ms, is_csv=is_csv)]
    if is_csv:
        warnings += cell_warnings(key, value, _text(fields, "ttl_ms") or _text(fields, "expire_time_ms"))
    return row._replace(warnings=tuple(warnings)) if warnings else row


def _text(fields: Mapping[str, object], name: str) -> str:
    """The text of a field. Empty if it is given in base64, which no spreadsheet or typo changes unnoticed."""
    given = fields.get(name)
    return given if isinstance(given, str) and not fields.get(f"{name}_base64") else ""


def _number(fields: Mapping[str, object], name: str, line: int) -> int:
    given = fields.get(name)
    if given is None or given == "":
        return 0
    if isinstance(given, str) and (number := whole_number(given)) is not None:
        return number
    if isinstance(given, bool) or not isinstance(given, int) or given < 0:
        raise BadInput(f"line {line}: {name} is {str(given)[:40]!r}; it must be a whole number of milliseconds")
    return given
