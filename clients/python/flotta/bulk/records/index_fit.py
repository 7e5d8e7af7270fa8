"""Finds the CSV columns whose type an index of the table does not read. Pure.

One odd cell makes a whole column text, and so every record of the file invalid for an index of numbers.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from flotta.bulk.records.inference import Column
from flotta.models import IndexInfo

_READ_BY = {
    "str": ("str", "uuid"),  # UUIDs are not inferred
    "int": ("int", "float", "decimal"),
    "float": ("float", "decimal"),
    "bool": ("bool",),
    "date": ("date", "naive_datetime", "str"),
    "datetime": ("datetime", "str"),
    "naive_datetime": ("naive_datetime", "date", "str"),
    "uuid": ("uuid", "str"),
}
"""The field types that can fit each type of column. Any can fit `json`."""


def index_warnings(columns: Sequence[Column], records: int, indexes: Sequence[IndexInfo]) -> Iterator[str]:
    typed = {column.name: column.type.name for column in columns if column.nulls < records}
    for index in indexes:
        if index.state == "failed":
            continue
        for field in index.fields:
            found = typed.get(field.path)
            if found not in _READ_BY or (field.type in _READ_BY[found] and not field.is_list):
                continue
            wanted = "a list" if field.is_list else field.type
            effect = "the cluster can reject records" if index.strict else "queries can miss records"
            problem = f"index {index.name} reads {field.path!r} as {wanted}, but the column is {found}"
            yield f"{problem}, so {effect}; see --type and --null"
