"""`flotta export`: copies rows to a file."""

from __future__ import annotations

import contextlib
import json
import sys
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.requests.request_limits import SNAPSHOT_IDLE_MS
from flotta_cluster.text_format import count
from flotta_runtime.process.termination import ended_by_signals

from flotta._core.plain_text import printable
from flotta._sync.client import Client
from flotta.bulk.export_targets import PIPE, format_of, is_stdout, opened
from flotta.bulk.fields import BadInput
from flotta.bulk.formats import write_rows
from flotta.bulk.formulas import FORMULA
from flotta.bulk.progress import ProgressLine
from flotta.bulk.records.spool import NoTemporarySpace
from flotta.bulk.records.writing import write_records
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Table, Timeout
from flotta.command_line.commands.rows.scan import End, Prefix, Start
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.support import Exit, KeyRange, duration_ms, explained, fail, find, gateway_hint, key_range
from flotta.errors import FlottaError, UnavailableError
from flotta.models import Consistency, Entry, Page

if TYPE_CHECKING:
    from flotta._sync.snapshots import Snapshot

KEEP_OPEN_EVERY_MS: Final = SNAPSHOT_IDLE_MS // 6
KEEP_OPEN_TIMEOUT_MS: Final = SNAPSHOT_IDLE_MS // 6
LIST_TABLES_TIMEOUT_MS: Final = 10_000
_INCOMPLETE: Final = "the export is incomplete; run it again"
_Target = Annotated[Path, Argument(metavar="[FILE]", help="Output file. Default: standard output.")]


def export(
    target: _Target = PIPE,
    prefix: Prefix = None,
    start: Start = None,
    end: End = None,
    csv: Annotated[bool, Option("--csv", help="Write CSV; the default for names that end in .csv.")] = False,
    records: Annotated[bool, Option("--records", help="Write only the JSON values, as records.")] = False,
    raw: Annotated[bool, Option("--raw", help="Do not escape formulas in CSV records, or warn about them.")] = False,
    eventual: Annotated[bool, Option("--eventual", help="Read any replica, without a snapshot; may be stale.")] = False,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "60s",
    json_: Json = False,
) -> None:
    """Export rows to a CSV or JSON Lines file.

    Writes a file that `flotta load` can read. By default it exports the whole table. It reads a snapshot, so the file
    shows one instant. The file only appears under its name once it is complete. A name that ends in .gz is compressed.
    --timeout applies to each page of rows.

    --records is the reverse of `flotta load --key`. Every value must be a JSON object, and CSV gets a column for each
    field. A name that ends in .json gets a JSON array. In CSV, text that a spreadsheet would run as a formula gets an
    apostrophe. Without --records it stays exact, with a warning.

    Examples:
        flotta export users.csv --prefix user:
        flotta export orders.jsonl.gz --table orders
        flotta export flights.csv --table flights --records
    """
    try:
        export_format = format_of(target, csv=csv)
    except ValueError as error:
        fail(str(error), Exit.USAGE, "use a name that ends in .csv or .jsonl, and add .gz to compress it")
    form = export_format.form
    where = find(gateway=gateway)
    prints_rows = is_stdout(target) and sys.stdout.isatty()
    progress = ProgressLine(sys.stderr, is_hidden=prints_rows)
    warnings: list[str] = []
    read_pages = _live_pages if eventual else _snapshot_pages
    with (
        ended_by_signals(),
        client_of(where, timeout) as client,
        explained(gateway_hint(where), _INCOMPLETE, f"{_INCOMPLETE}, or with --eventual, which needs no snapshot"),
        _explained_output(target, progress),
        opened(target, export_format) as file,
        read_pages(client, table, key_range(prefix, start, end)) as pages,
    ):
        if records:
            entries = _record_pages(pages, _has_tags(client, table), progress, warnings)
            summary = write_records(entries, file, "array" if export_format.is_array else form, raw=raw)
            number = summary.records
            warnings += summary.warnings
        else:
            exact = _warn_about_formulas(pages, warnings) if form == "csv" and not raw else pages
            write_never = _may_have_default_ttl(client, table, duration_ms(timeout, "--timeout"), warnings)
            number = write_rows(exact, file, form, lambda reached: progress.update(f"{reached} rows"), write_never)
    for text in warnings:
        print(f"flotta: warning: {printable(text)}", file=sys.stderr)
    if not is_stdout(target):
        print(json.dumps({"rows": number}) if json_ else count(number, "row"))


@contextlib.contextmanager
def _live_pages(client: Client, table: str, keys: KeyRange) -> Iterator[Iterable[Page]]:
    yield client.table(table).scan(**keys, consistency=Consistency.EVENTUAL).pages()


@contextlib.contextmanager
def _snapshot_pages(client: Client, table: str, keys: KeyRange) -> Iterator[Iterable[Page]]:
    """The pages of a snapshot, which stays open while the export waits for a slow reader."""
    with client.table(table).snapshot() as view:
        if not view.is_strict:
            note = f"{table} is a copy of another table, so its shards may show different times"
            print(f"flotta: note: {printable(note)}", file=sys.stderr)
        is_done = threading.Event()
        keeper = threading.Thread(target=_keep_open, args=(view, is_done), name="snapshot", daemon=True)
        keeper.start()
        try:
            yield view.scan(**keys).pages()
        finally:
            is_done.set()
            keeper.join()


def _keep_open(view: Snapshot[bytes], is_done: threading.Event) -> None:
    while not is_done.wait(KEEP_OPEN_EVERY_MS / 1000):
        with contextlib.suppress(FlottaError):  # if the snapshot is lost, the export's next page says so
            view.get(b"\x00", timeout_ms=KEEP_OPEN_TIMEOUT_MS)  # any read of a snapshot reaches all its shards


def _warn_about_formulas(pages: Iterable[Page], warnings: list[str]) -> Iterator[Page]:
    rows = 0
    for page in pages:
        rows += sum(_is_formula(entry.key) or _is_formula(entry.value) for entry in page.entries)
        yield page
    if rows:
        warnings.append(f"a spreadsheet may run text in {count(rows, 'row')} as a formula; import the columns as text")


def _is_formula(data: bytes) -> bool:
    try:
        return bool(FORMULA.match(data.decode()))
    except UnicodeDecodeError:  # it is written in base64
        return False


def _may_have_default_ttl(client: Client, table: str, timeout_ms: int, warnings: list[str]) -> bool:
    """Only the coordinators know, and rows must be exportable while they are down."""
    try:
        tables = client.tables(timeout_ms=min(timeout_ms, LIST_TABLES_TIMEOUT_MS))
    except UnavailableError:
        warnings.append("the table's default TTL cannot be read, so rows that never expire have an expire_time_ms of 0")
        return True
    return any(info.name == table and info.default_ttl_ms for info in tables)


def _has_tags(client: Client, table: str) -> bool:
    return table != DEFAULT_TABLE and any(info.name == table and info.tags for info in client.tables())


def _record_pages(
    pages: Iterable[Page], has_tags: bool, progress: ProgressLine, warnings: list[str]
) -> Iterator[list[Entry]]:
    """The entries of each page, without the rows of queues, which exist only in tables with tags."""
    exported = 0
    omitted = 0
    for page in pages:
        entries = [entry for entry in page.entries if not (has_tags and entry.key.startswith(QUEUE_PREFIX))]
        exported += len(entries)
        omitted += len(page.entries) - len(entries)
        yield entries
        progress.update(f"{exported} rows")
    if omitted:
        warnings.append(f"queues are not records, so the export omits {count(omitted, 'row')}")


@contextlib.contextmanager
def _explained_output(target: Path, progress: ProgressLine) -> Iterator[None]:
    try:
        try:
            yield
        finally:
            progress.end()
    except KeyboardInterrupt:
        fail("interrupted", Exit.UNKNOWN, _INCOMPLETE)
    except BadInput as error:
        fail(str(error), Exit.USAGE, "the export is incomplete; select the records with --prefix, or omit --records")
    except NoTemporarySpace as error:
        fail(str(error), Exit.FAILED, "the export is incomplete")
    except OSError as error:
        fail(f"{target} cannot be written: {error.strerror}", Exit.FAILED)
