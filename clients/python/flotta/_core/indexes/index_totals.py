"""The request and the result of a sum or a count by group, in or outside a transaction. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import Any, Final

from flotta_cluster.indexes.totals import Totals, group_value, totalled_fields
from flotta_cluster.indexes.values import NULL, decode_field_part
from flotta_proto.flotta.indexes_pb2 import QueryRequest, SumRequest, SumResponse
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition, IndexField

from flotta._core import arguments
from flotta._core.indexes.index_fields import client_errors
from flotta._core.indexes.invalid_rows import incomplete_query
from flotta.errors import InvalidArgumentError

_MISFIT: Final = b"!:#"  # in place of a field that does not fit the index, and of all later ones


def sum_request(query: QueryRequest, field: str, group_by: str | None) -> SumRequest:
    grouped = "" if group_by is None else _path("group_by", group_by)
    return SumRequest(query=query, field=_path("field", field), group_by=grouped)


def count_request(query: QueryRequest, group_by: str, limit: int | None) -> SumRequest:
    if limit is not None:
        raise InvalidArgumentError("limit cannot be combined with group_by")
    return SumRequest(query=query, group_by=_path("group_by", group_by))


def _path(name: str, path: str) -> str:
    if not arguments.text(name, path):
        raise InvalidArgumentError(f"{name} is empty; it must name a field of the index")
    return path


def result_of(index: IndexDefinition, request: SumRequest, groups: Sequence[SumResponse.Group]) -> Any:
    """A number, or with `group_by` a dict of numbers."""
    fields = {field.path: field for field in index.fields}
    if request.field:
        parse = int if fields[request.field].type == IndexField.INT else Decimal
        numbers = [parse(group.sum) for group in groups]
    else:
        numbers = [group.count for group in groups]
    if not request.group_by:
        return numbers[0]
    values = [group_value(fields[request.group_by], group.value) for group in groups]
    return dict(zip(values, numbers, strict=True))


def counted_rows(result: int | dict[Any, int]) -> int:
    """The entries in the result of a count, for observers."""
    return sum(result.values()) if isinstance(result, dict) else result


def groups_of(
    index: IndexDefinition, request: SumRequest, matches: Iterable[Sequence[bytes]]
) -> list[SumResponse.Group]:
    """Total a transaction's entries as the cluster would. Each has a position for each matching item."""
    with client_errors():
        fields = totalled_fields(index, request)
        totals = Totals(fields)
        for positions in matches:
            for position in positions if fields.groups_by_list else positions[:1]:
                summed = _part_at(position, fields.summed) or NULL
                group = _part_at(position, fields.grouped)
                if _MISFIT not in (summed, group):
                    totals.add(group, 1, [decode_field_part(request.field, summed) or 0])
                elif not index.skips_invalid:
                    key = position.split(b"#", len(index.fields))[-1]
                    raise incomplete_query(index, request.query, f"row {key!r:.200} does not fit the index")
        return totals.groups()


def _part_at(position: bytes, place: int | None) -> bytes:
    return b"" if place is None else position.split(b"#", place + 1)[place] + b"#"
