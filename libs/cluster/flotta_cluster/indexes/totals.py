"""Sums and counts of an index's entries, by group: which ones an index can answer, and their exact addition. Pure.

Storage nodes add up the entries of a chunk (`native/src/kv/index/totals.rs`), and the gateway adds their results here.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal, Inexact
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_to_bytes

from flotta_proto.flotta.indexes_pb2 import SumRequest, SumResponse
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument
from flotta_cluster.indexes.definitions import TAG, type_name
from flotta_cluster.indexes.values import NULL, NULL_TEXT, decode_field_part

GROUPS_MAX: Final = 10_000
GROUPS_BYTES_MAX: Final = 2 << 20  # of the values and sums in one result
_EXACT: Final = Context(prec=MAX_PREC, Emin=MIN_EMIN, Emax=MAX_EMAX, traps=[Inexact])


class TotalledFields(NamedTuple):
    """The places in an index of the field to add up, and of the one to group by."""

    summed: int | None
    grouped: int | None
    groups_by_list: bool


def totalled_fields(index: IndexDefinition, request: SumRequest) -> TotalledFields:
    """Raises InvalidArgument for a sum that would not be exact, or would have a row several times."""
    if not request.field and not request.group_by:
        raise InvalidArgument("field and group_by are both empty; set one of them")
    summed = _place_of(index, "field", request.field)
    grouped = _place_of(index, "group_by", request.group_by)
    if summed is not None and not is_summable(index.fields[summed]):
        field = index.fields[summed]
        kind = "a list" if field.is_list else f"of type {type_name(field)}"
        raise InvalidArgument(
            f"field {field.path!r} of index {index.name} is {kind}; an exact sum needs one int or decimal in each row"
        )
    for place, field in enumerate(index.fields):
        if field.is_list and place != grouped and place >= len(request.query.values):
            raise InvalidArgument(
                f"field {field.path!r} of index {index.name} is a list, so a row would count once for each item: "
                "give a value for that field, or group by it"
            )
    return TotalledFields(summed, grouped, grouped is not None and index.fields[grouped].is_list)


def _place_of(index: IndexDefinition, role: str, path: str) -> int | None:
    if not path:
        return None
    paths = [field.path for field in index.fields]
    if path not in paths:
        raise InvalidArgument(f"{role} is {path!r:.140}, but index {index.name} has the fields ({', '.join(paths)})")
    return paths.index(path)


def is_summable(field: IndexField) -> bool:
    """Floats would be rounded, and of a list an index has only the distinct items."""
    return field.type in (IndexField.INT, IndexField.DECIMAL) and not field.is_list


@dataclass(slots=True)
class _Total:
    """The number of entries in one group, and their sum."""

    count: int = 0
    sum: Decimal = Decimal(0)


class Totals:
    """Adds up groups. Its methods raise InvalidArgument if there are too many."""

    def __init__(self, fields: TotalledFields) -> None:
        self._fields = fields
        self._groups: dict[bytes, _Total] = {b"": _Total()} if fields.grouped is None else {}

    def add(self, group: bytes, count: int, terms: Iterable[Decimal | int]) -> None:
        """Add entries to a group, which is a key part, or empty without a grouped field."""
        total = self._groups.get(group)
        if total is None:
            if len(self._groups) >= GROUPS_MAX:
                raise _too_many(f"more than {GROUPS_MAX} groups")
            total = self._groups[group] = _Total()
        total.count += count
        for term in terms:
            total.sum = _EXACT.add(total.sum, term)

    def groups(self) -> list[SumResponse.Group]:
        """In the order of the index."""
        groups = []
        size = 0
        for value, total in sorted(self._groups.items()):
            text = "" if self._fields.summed is None else format(total.sum.normalize(_EXACT), "f")
            size += len(value) + len(text)
            if size > GROUPS_BYTES_MAX:
                raise _too_many(f"groups of more than {GROUPS_BYTES_MAX} bytes")
            groups.append(SumResponse.Group(value=value, count=total.count, sum=text))
        return groups


def _too_many(what: str) -> InvalidArgument:
    text = f"group_by finds {what}, which is the limit: give more values or a narrower range"
    return InvalidArgument(text, ErrorInfo(ErrorReason.TOO_MANY_ITEMS))


def group_value(field: IndexField, part: bytes) -> Any:
    """The value by which a query finds this group. That of `$tag` is a key with nothing but the tag."""
    if field.path == TAG and part != NULL:
        return b"{%b}" % unquote_to_bytes(part[len(b"s:") : -1].replace(b"~", b"%"))
    return decode_field_part(field.path, part)


def value_text(value: object) -> str:
    """A group's value or a sum, as the command line and the console accept it in a query."""
    if value is None:
        return NULL_TEXT
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    if isinstance(value, Decimal):
        return format(value, "f")
    return str(value).lower() if isinstance(value, bool) else str(value)
