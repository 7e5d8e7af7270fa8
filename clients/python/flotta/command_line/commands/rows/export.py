"""`flotta export`: copies rows to a file."""

from __future__ import annotations

import contextlib
import gzip
import json
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated, BinaryIO

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.text_format import count
from typer import Argument, Option

from flotta._core.plain_text import printable
from flotta._sync.client import Client
from flotta.bulk.atomic_files import atomic_file
from flotta.bulk.fields import BadInput
from flotta.bulk.formats import mark_unfinished, write_rows
from flotta.bulk.formulas import FORMULA
from flotta.bulk.progress import ProgressLine
from flotta.bulk.records.spool import NoTemporarySpace
from flotta.bulk.records.writing import write_records
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Table, Timeout
from flotta.command_line.commands.rows.scan import End, Prefix, Start
from flotta.command_line.support import Exit, explained, fail, find, gateway_hint, key_range
from flotta.models import Consistency, Entry, Page

PIPE = Path("-")
_Target = Annotated[Path, Argument(metavar="[FILE]", help="Output file. Default: standard output.")]


def export(
    target: _Target = PIPE,
    prefix: Prefix = None,
    start: Start = None,
    end: End = None,
    csv: Annotated[bool, Option("--csv", help="Write CSV; the default for names that end in .csv.")] = False,
    records: Annotated[bool, Option("--records", help="Write only the JSON values, as records.")] = False,
    raw: Annotated[bool, Option("--raw", help="Do not escape formulas in CSV records, or warn about them.")] = False,
    eventual: Annotated[bool, Option("--eventual", help="Read from any replica; may be stale.")] = False,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "60s",
    json_: Json = False,
) -> None:
    """Export rows to a CSV or JSON Lines file.

    Writes a file that `flotta load` can read. By default it exports the whole table. The file only appears under its
    name once it is complete. --timeout applies to each page of rows.

    --records is the reverse of `flotta load --key`. Every value must be a JSON object, and CSV gets a column for each
    field. A name that ends in .json gets a JSON array, and one that ends in .gz is compressed. In CSV, text that a
    spreadsheet would run as a formula gets an apostrophe. Without --records it stays exact, with a warning.

    Examples:
        flotta export users.csv --prefix user:
        flotta export --table orders | gzip > orders.jsonl.gz
        flotta export flights.csv --table flights --records
    """
    where = find(gateway=gateway)
    is_gzipped = records and target.suffix.lower() == ".gz"
    suffix = Path(target.stem).suffix.lower() if is_gzipped else target.suffix.lower()
    form = "csv" if csv or suffix == ".csv" else "json"
    progress = ProgressLine(sys.stderr)
    warnings: list[str] = []
    with client_of(where, timeout) as client, explained(gateway_hint(where), "the rows were not read; try again"):
        rows = client.table(table).scan(
            **key_range(prefix, start, end),
            consistency=Consistency.EVENTUAL if eventual else Consistency.STRONG,
        )
        with _explained_output(target, progress), _written(target, form) as file:
            if records:
                is_array = form == "json" and suffix == ".json"
                pages = _record_pages(rows.pages(), _has_tags(client, table), progress, warnings)
                with gzip.GzipFile("", "wb", fileobj=file) if is_gzipped else contextlib.nullcontext(file) as output:
                    summary = write_records(pages, output, "array" if is_array else form, raw=raw)
                number = summary.records
                warnings += summary.warnings
            else:
                exact = _warn_about_formulas(rows.pages(), warnings) if form == "csv" and not raw else rows.pages()
                number = write_rows(exact, file, form, lambda reached: progress.update(f"{reached} rows"))
    for text in warnings:
        print(f"flotta: warning: {printable(text)}", file=sys.stderr)
    if target != PIPE:
        print(json.dumps({"rows": number}) if json_ else count(number, "row"))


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
        fail("interrupted", Exit.UNKNOWN, "the export is incomplete; run it again")
    except BadInput as error:
        fail(str(error), Exit.USAGE, "the export is incomplete; select the records with --prefix, or omit --records")
    except NoTemporarySpace as error:
        fail(str(error), Exit.FAILED, "the export is incomplete")
    except OSError as error:
        fail(f"{target} cannot be written: {error.strerror}", Exit.FAILED)


@contextlib.contextmanager
def _written(target: Path, form: str) -> Iterator[BinaryIO]:
    """A file gets its content at the end, all at once. A pipe or device cannot, so an error leaves a mark in it."""
    if target != PIPE and (target.is_file() or not target.exists()):
        with atomic_file(target) as file:
            yield file
        return
    with contextlib.nullcontext(sys.stdout.buffer) if target == PIPE else target.open("wb") as stream:
        try:
            yield stream
        except BaseException:
            mark_unfinished(stream, form)
            raise
        finally:
            stream.flush()
