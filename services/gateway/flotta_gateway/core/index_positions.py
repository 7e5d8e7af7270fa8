"""The positions of rows in an index, with which a transaction merges its writes into a query. Pure.

They come from the encoder that makes the entries on storage nodes, so the two always agree.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.hashing import has_tags
from flotta_cluster.indexes.definitions import FIRST_EXTRACTION, check_definition
from flotta_cluster.indexes.queries import QueryRanges
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.requests.query_checks import EXTRACTED_BYTES_MAX, EXTRACTED_ROWS_MAX, QUERIED_ROWS_MAX
from flotta_cluster.requests.request_checks import check_size
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_native import IndexEncoder
from flotta_proto.flotta.indexes_pb2 import ExtractRequest, ExtractResponse
from flotta_proto.flotta.kv_pb2 import ScanResponse
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

_COMMIT_TIMES: Final = ("$created", "$updated")


def extract(request: ExtractRequest, table_id: str) -> Iterator[ExtractResponse.Row]:
    """For the first rows of the request, and at least one. Raises InvalidArgument."""
    _check_request(request)
    encoder = position_encoder(request.index)
    size = 0
    for row in request.rows:
        is_of_queue = has_tags(table_id) and row.key.startswith(QUEUE_PREFIX)
        positions = [] if is_of_queue else encoder.entries_of_value(row.key, row.value, 0, 0)
        yield ExtractResponse.Row(positions=positions)
        size += sum(map(len, positions))
        if size >= EXTRACTED_BYTES_MAX:
            return


def add_heads(page: ScanResponse, index: IndexDefinition, ranges: QueryRanges, *, keys_only: bool) -> None:
    """Replace the tails in `page.positions` with whole positions. The merge of a query with `any_of` drops the heads,
    so they are extracted from the values again, which `keys_only` then removes. Raises InvalidArgument if no
    transaction can have so many positions."""
    encoder = position_encoder(index)
    tails = set(page.positions)
    by_tail = defaultdict[bytes | None, list[bytes]](list)
    count = 0
    for row in {entry.key: entry for entry in page.entries}.values():
        for position in encoder.entries_of_value(row.key, row.value, row.create_time_ms, row.update_time_ms):
            if (tail := ranges.tail_of(position)) in tails:
                by_tail[tail].append(position)
                count += 1
        if count > QUERIED_ROWS_MAX:
            raise InvalidArgument(
                f"the query matches more than {QUERIED_ROWS_MAX} items of lists, which is the limit in a transaction"
            )
    page.positions[:] = [position for tail in page.positions for position in by_tail[tail]]
    if keys_only:
        for entry in page.entries:
            entry.value = b""


def _check_request(request: ExtractRequest) -> None:
    index = request.index
    check_definition(index)
    if len(request.rows) > EXTRACTED_ROWS_MAX:
        raise InvalidArgument(f"rows has {len(request.rows)} entries; the limit is {EXTRACTED_ROWS_MAX}")
    check_size("rows", max((len(row.key) for row in request.rows), default=0), KEY_BYTES_MAX, "a key in rows")
    for field in index.fields:
        if field.path in _COMMIT_TIMES:
            raise InvalidArgument(
                f"index {index.name} has the field {field.path}, which a row gets only at the commit: query it before "
                "the transaction's first put to the table"
            )


def position_encoder(index: IndexDefinition) -> IndexEncoder:
    """Its entries have no prefix, and so are positions."""
    fields = [(field.path, field.type, field.default_part) for field in index.fields]
    list_at = next((place for place, field in enumerate(index.fields) if field.is_list), None)
    try:
        if index.extraction == FIRST_EXTRACTION:
            return IndexEncoder(b"", fields, index.unique)
        return IndexEncoder.second(b"", fields, index.unique, list_at, skips_queues=False)
    except ValueError:
        raise InvalidArgument(f"index {index.name} has a field that its extraction cannot read") from None


def has_commit_times(index: IndexDefinition) -> bool:
    """Whether a row's position is known only at its commit."""
    return any(field.path in _COMMIT_TIMES for field in index.fields)
