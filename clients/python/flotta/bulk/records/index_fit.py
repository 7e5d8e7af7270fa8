"""Finds the records that an index of the table cannot hold, by reading them as storage nodes do."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, closing
from itertools import product
from typing import Any

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.hashing import tag_of
from flotta_cluster.indexes.definitions import LIST_ITEMS_MAX, TAG
from flotta_cluster.indexes.values import INDEXED_BYTES_MAX, NULL, encode_tag

from flotta._core.indexes.index_fields import WantedIndex
from flotta._core.indexes.stored_fields import MISSING, parse_row, stored_member, stored_parts
from flotta.bulk.records.reading import Records
from flotta.bulk.records.spool import KeySpool, temporary_space
from flotta.bulk.row_warnings import WarningSummary
from flotta.bulk.rows import Row
from flotta.models import IndexInfo


def index_warnings(records: Records, indexes: Sequence[IndexInfo]) -> list[str]:
    active = [index for index in indexes if index.state != "failed"]
    if not active or not records.rows.count:
        return []
    with temporary_space(), ExitStack() as stack:
        checks = [stack.enter_context(closing(_IndexCheck(index, records.unit))) for index in active]
        for row in records.rows:
            document = parse_row(row.value)
            for check in checks:
                check.add(row, document)
        return [warning for check in checks for warning in check.warnings()]


class _IndexCheck:
    """Finds the records that one index of the table cannot hold."""

    def __init__(self, index: IndexInfo, unit: str) -> None:
        self._index = index
        self._unit = unit
        self._fields = list(WantedIndex(index.name, index.fields, index.unique, None, None).definition().fields)
        self._unseen = {field.path for field in index.fields if field.default is None and field.path[0] != "$"}
        self._misfits = WarningSummary(unit)
        self._unique_values = KeySpool()

    def add(self, row: Row, document: dict[str, Any]) -> None:
        try:
            fields = self._parts(row.key, document)
        except InvalidArgument as error:
            effect = "queries will skip it" if self._index.skips_invalid else "queries of the index will fail"
            if self._index.strict:
                effect = "the cluster will reject it"
            text = f"the record does not fit index {self._index.name}, so {effect}: {error.message}"
            self._misfits.add(row.line, ("misfit", text))
            return
        if self._index.unique:
            values = [b"".join(parts) for parts in product(*fields) if NULL not in parts]
            self._unique_values.extend([row.line] * len(values), values)

    def warnings(self) -> list[str]:
        name = self._index.name
        warnings = self._misfits.lines()
        if not warnings:  # the fields after one that does not fit are not read
            warnings += [f"index {name} reads {path!r}, which no record has" for path in sorted(self._unseen)]
        if repeated := self._unique_values.find_repeated_key():
            places = f"{self._unit}s {repeated.first_place} and {repeated.second_place}"
            warnings.append(f"{places} are duplicates in the unique index {name}, so the cluster will reject one")
        return warnings

    def close(self) -> None:
        self._unique_values.close()

    def _parts(self, key: bytes, document: dict[str, Any]) -> list[set[bytes]]:
        """The key parts of each field. Times that the cluster sets count as null."""
        fields = []
        for field in self._fields:
            path = field.path
            if path == TAG and tag_of(key) != key:
                fields.append({encode_tag(tag_of(key))})
            elif path.startswith("$"):
                fields.append({NULL})
            else:
                member = stored_member(document, path)
                if member is not MISSING:
                    self._unseen.discard(path)
                fields.append(stored_parts(field, member, repr(path)))
        size = sum(max(map(len, parts)) for parts in fields)
        if size > INDEXED_BYTES_MAX:
            raise InvalidArgument(f"the fields take {size} bytes; the limit is {INDEXED_BYTES_MAX}")
        items = max(map(len, fields))
        if items > LIST_ITEMS_MAX:
            raise InvalidArgument(f"the list has {items} distinct items; the limit is {LIST_ITEMS_MAX}")
        return fields
