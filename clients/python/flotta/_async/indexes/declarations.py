"""Creates an index, or brings an existing one in line with the arguments of `create_index`."""

from __future__ import annotations

import logging
import warnings
from typing import TYPE_CHECKING, Final

from flotta_cluster.indexes.definitions import FIRST_EXTRACTION, is_strict, without_state
from flotta_cluster.indexes.values import NULL
from flotta_proto.flotta.indexes_pb2 import QueryRequest
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition
from flotta_proto.kvdb.gateway_pb2 import KeyValue

from flotta._async.calls import AsyncCalls
from flotta._async.indexes.index_calls import get_status, list_statuses, read_rows, send_create
from flotta._async.scans import AsyncPager, AsyncScan
from flotta._core.error_fields import in_steps
from flotta._core.indexes.client_indexes import indexes_of
from flotta._core.indexes.index_fields import WantedIndex
from flotta._core.indexes.invalid_rows import invalid_reason
from flotta._core.indexes.misplaced_rows import refuse_misplaced_rows
from flotta._core.indexes.missing_fields import missing_required_field
from flotta._core.messages import scan_request
from flotta._core.requests.attempts import Attempts
from flotta._warning_types import FlottaWarning, WarningCode
from flotta.errors import AlreadyExistsError, InvalidArgumentError, PermissionDeniedError, PreconditionFailedError

if TYPE_CHECKING:
    from flotta._core.indexes.class_fields import ClassReview

FIRST_ROWS: Final = 100
FIRST_ROWS_BYTES: Final = 256 << 10
_CANNOT_DECLARE: Final = (AlreadyExistsError, PermissionDeniedError, PreconditionFailedError)
"""From release 0.10.0, for a credential without `admin`, and for a held upgrade, a mirror or resharding."""
_LOG = logging.getLogger("flotta")


async def declare_index(calls: AsyncCalls, wanted: WantedIndex, exist_ok: bool, attempts: Attempts) -> None:
    """The index is looked up first, because creating it needs another permission."""
    known = (await list_statuses(calls, attempts)).get(wanted.name)
    is_new = known is None or bool(known.index.error)
    index = wanted.definition() if known is None or is_new else known.index
    if not is_new:
        _check_existing(calls, wanted, index, exist_ok)
    attempts = await _check_class(calls, index, is_new, attempts)
    if is_new:
        is_new = await _start_build(calls, index, attempts)
        with in_steps():
            index = (await get_status(calls, wanted.name, attempts)).index
        _check_existing(calls, wanted, index, exist_ok or is_new)
    if wanted.strict is False:
        await _skip_invalid_rows(calls, index, attempts)
    elif wanted.strict and not is_strict(index):
        await _make_strict(calls, index, attempts)
    elif _is_undeclared(indexes_of(calls.connections).as_declared(calls.table, index)):
        await _make_strict_if_possible(calls, index, attempts)
    _remember_defaults(calls, wanted, index)


async def warn_of_incomplete_rows(calls: AsyncCalls, index: IndexDefinition, attempts: Attempts) -> None:
    """Rows that lack a field are indexed as null, so they are among the first."""
    values = calls.values
    review = _review(calls, index)
    if values is None or review is None or not review.required:
        return
    first_rows = QueryRequest(scan=ScanRequest(limit=FIRST_ROWS, limit_bytes=FIRST_ROWS_BYTES))
    page = await read_rows(calls, QueryRequest(table=calls.table, index=index.name), first_rows, attempts)
    for row in page.entries:
        if path := missing_required_field(review.required, values, row.value):
            message = (
                f"index {index.name} of {calls.table} has rows that lack {path!r}, such as {row.key!r:.200}, although "
                f"{values.name} requires it. They are indexed as null, and reading them raises DecodeError: add the "
                "field with the table's `rewrite`"
            )
            warnings.warn(FlottaWarning(message, code=WarningCode.INDEX_INCOMPLETE_ROWS), stacklevel=1)
            return


def _check_existing(calls: AsyncCalls, wanted: WantedIndex, index: IndexDefinition, exist_ok: bool) -> None:
    wanted.check_matches(index)
    if not exist_ok:
        raise AlreadyExistsError(f"index {index.name} of {calls.table} already exists")


def _review(calls: AsyncCalls, index: IndexDefinition) -> ClassReview | None:
    values = calls.values
    if values is None or values.json is None:
        return None
    from flotta._core.indexes.class_fields import review_class  # imports pydantic

    return review_class(values.json, values.name, index)


async def _check_class(calls: AsyncCalls, index: IndexDefinition, is_new: bool, attempts: Attempts) -> Attempts:
    """Reads the whole table if the class may read a field differently than it is stored. Each page has the whole
    timeout, and so do the attempts that are returned for the rest of the call."""
    values = calls.values
    review = _review(calls, index)
    if values is None or review is None:
        return attempts
    if is_new and review.text_fields:
        raise InvalidArgumentError(next(iter(review.text_fields.values())))
    suspects = [suspect for suspect in review.suspects if is_new or suspect.if_present or suspect.if_missing]
    if not suspects:
        return attempts
    timeout_ms = attempts.timeout_s * 1000
    pager = AsyncPager(calls.of_table(calls.table), timeout_ms)
    async for page in AsyncScan[bytes](pager, scan_request(b"", b"", b""), 0, 0).pages():
        refuse_misplaced_rows(index.name, suspects, values, page.entries)
    return Attempts(timeout_ms)


async def _start_build(calls: AsyncCalls, index: IndexDefinition, attempts: Attempts) -> bool:
    """False if another client has just taken the name, perhaps with a definition that matches too."""
    try:
        await send_create(calls, index, attempts)
    except AlreadyExistsError:
        return False
    return True


def _is_undeclared(index: IndexDefinition) -> bool:
    """Whether an earlier release has created it with its default, and it could become strict."""
    return index.ready and index.extraction != FIRST_EXTRACTION and not is_strict(index) and not index.skips_invalid


async def _make_strict(calls: AsyncCalls, index: IndexDefinition, attempts: Attempts) -> None:
    if (row := await _first_invalid_row(calls, index, attempts)) is not None:
        reason = invalid_reason(index, row)
        raise InvalidArgumentError(
            f"index {index.name} cannot become strict, because row {row.key!r:.200} does not fit it"
            f"{reason and f' ({reason})'}. Repair the rows that `invalid()` or `flotta index scan --invalid` lists"
        )
    await _send_declaration(calls, index, attempts, strict=True)


async def _make_strict_if_possible(calls: AsyncCalls, index: IndexDefinition, attempts: Attempts) -> None:
    """Otherwise the index stays as it is, and a query that could miss a row raises."""
    if await _first_invalid_row(calls, index, attempts) is not None:
        return
    try:
        await _send_declaration(calls, index, attempts, strict=True)
    except _CANNOT_DECLARE as error:
        _LOG.info("index %s of %s has not become strict: %s", index.name, calls.table, error)


async def _skip_invalid_rows(calls: AsyncCalls, index: IndexDefinition, attempts: Attempts) -> None:
    """If the cluster cannot store the choice, it holds only for this client."""
    if index.skips_invalid:
        return
    try:
        await _send_declaration(calls, index, attempts, strict=False)
    except _CANNOT_DECLARE as error:
        _LOG.info("only this client skips the invalid rows of index %s of %s: %s", index.name, calls.table, error)
    indexes_of(calls.connections).skipping.add((calls.table, index.id))


async def _send_declaration(calls: AsyncCalls, index: IndexDefinition, attempts: Attempts, *, strict: bool) -> None:
    declared = without_state(index)
    declared.strict = strict
    declared.skips_invalid = not strict
    await send_create(calls, declared, attempts, index.id)


async def _first_invalid_row(calls: AsyncCalls, index: IndexDefinition, attempts: Attempts) -> KeyValue | None:
    lookup = QueryRequest(invalid=True, scan=ScanRequest(limit=1))
    while True:
        page = await read_rows(calls, QueryRequest(table=calls.table, index=index.name), lookup, attempts)
        if page.entries or not page.next_page_token:
            return next(iter(page.entries), None)
        lookup.scan.page_token = page.next_page_token


def _remember_defaults(calls: AsyncCalls, wanted: WantedIndex, index: IndexDefinition) -> None:
    if calls.values is None:
        return
    chosen_defaults = indexes_of(calls.connections).chosen_defaults
    for field in index.fields:
        if field.path in wanted.paths_with_default:
            chosen_defaults.add((calls.table, index.name, calls.values.name, field.path, field.default_part or NULL))
