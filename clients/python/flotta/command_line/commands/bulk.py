"""`flotta load` and `flotta export`: copy rows from and to files."""

from __future__ import annotations

import contextlib
import io
import json
import os
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, BinaryIO

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.text_format import count
from typer import Argument, Option

from flotta.bulk.atomic_files import atomic_file
from flotta.bulk.fields import BadInput
from flotta.bulk.formats import mark_unfinished, read_rows, write_rows
from flotta.bulk.journal import Journal, UnusableJournal
from flotta.bulk.loading import Loading
from flotta.bulk.progress import ProgressLine
from flotta.bulk.row_warnings import WarningSummary
from flotta.bulk.rows import Row
from flotta.command_line.commands.key_commands import client_of
from flotta.command_line.commands.keys import Gateway, Json, Table, Timeout
from flotta.command_line.commands.scan import End, Prefix, Start
from flotta.command_line.support import Exit, duration_ms, explained, fail, find, gateway_hint
from flotta.errors import FlottaError
from flotta.models import Consistency

PIPE = Path("-")
_Source = Annotated[Path, Argument(metavar="FILE", help="JSON Lines or CSV; - is standard input.")]
_Target = Annotated[Path, Argument(metavar="[FILE]", help="Output file. Default: standard output.")]


def load(
    source: _Source,
    encoding: Annotated[
        str,
        Option("--encoding", metavar="NAME", help="Encoding of a file without a byte order mark, such as cp1252."),
    ] = "utf-8",
    state: Annotated[
        Path | None,
        Option("--state", metavar="PATH", help="Progress file, for resuming. Default: FILE.loading."),
    ] = None,
    check: Annotated[
        bool, Option("--check", help="Validate the file without loading it; stops at the first error.")
    ] = False,
    as_is: Annotated[
        bool, Option("--as-is", help="Accept CSV keys such as 1.5E+12 or #N/A, and print no warnings.")
    ] = False,
    if_absent: Annotated[bool, Option("--if-absent", help="Skip rows whose keys already exist.")] = False,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "60s",
    json_: Json = False,
) -> None:
    """Import rows from a CSV or JSON Lines file.

    The file is JSON Lines (one object per line) or CSV with a header row. Each row needs key and value, or key_base64
    and value_base64 for binary data. ttl_ms or expire_time_ms is optional.

    Existing keys are overwritten, even if their values are newer than the file. Use --if-absent to add only the missing
    keys.

    Suspicious rows, such as a key with surrounding spaces or an expiry time in seconds, produce one warning per kind of
    problem. Warnings do not change what is stored, or the exit code. Use --check to see them first.

    To resume an interrupted load, run the same command again. Standard input and other pipes need --state to be
    resumable.

    Examples:
        flotta load users.csv --check
        flotta load users.csv --table users --if-absent
    """
    where, timeout_ms = find(gateway=gateway), duration_ms(timeout, "--timeout")
    in_doubt = "some of the following rows may have been loaded too"
    with (
        _opened(source, encoding) as file,
        client_of(where, timeout) as client,
        explained(gateway_hint(where), in_doubt, in_parts=True),
    ):
        regular = source != PIPE and source.is_file()
        journal = Journal(state or (source.with_name(f"{source.name}.loading") if regular else None))
        progress = ProgressLine(sys.stderr)
        size = source.stat().st_size if regular else 0

        def show_progress() -> None:
            part = f", {100 * file.tell() // size} %" if size else ""
            waits = f"; waiting: {loading.waits_for}" if loading.waits_for else ""
            progress.update(f"{loading.rows} rows{part}{waits}")

        loading = Loading(client.table(table), where.gateway, journal, timeout_ms, show_progress, if_absent=if_absent)
        warnings = WarningSummary()
        rows = _collect_warnings(read_rows(file, encoding, as_is=as_is), warnings)
        with _with_advice(loading, journal, progress, warnings):
            if check:
                _check(rows, warnings, json_)
                return
            loading.run(rows)
    facts = {"rows": loading.rows, "before": loading.resumed_at, "expired": loading.expired}
    if json_:
        print(json.dumps(facts | ({"skipped": loading.skipped} if if_absent else {})))
        return
    before = f", {loading.resumed_at} of them loaded earlier" if loading.resumed_at else ""
    expired = f"; {loading.expired} skipped as already expired" if loading.expired else ""
    skipped = f"; {loading.skipped} skipped because the key exists" if if_absent else ""
    print(f"{count(loading.rows, 'row')}{before}{expired}{skipped}")


def export(
    target: _Target = PIPE,
    prefix: Prefix = "",
    start: Start = "",
    end: End = "",
    csv: Annotated[bool, Option("--csv", help="Write CSV; the default for names that end in .csv.")] = False,
    eventual: Annotated[bool, Option("--eventual", help="Read from any replica; may be stale.")] = False,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "60s",
    json_: Json = False,
) -> None:
    """Export rows to a CSV or JSON Lines file.

    Writes a file that `flotta load` can read. By default it exports the whole table. The file only appears under its
    name once it is complete. --timeout applies to each page of rows.

    Examples:
        flotta export users.csv --prefix user:
        flotta export --table orders | gzip > orders.jsonl.gz
    """
    where = find(gateway=gateway)
    form = "csv" if csv or target.suffix.lower() == ".csv" else "json"
    progress = ProgressLine(sys.stderr)
    with client_of(where, timeout) as client, explained(gateway_hint(where), "the rows were not read; try again"):
        rows = client.table(table).scan(
            os.fsencode(prefix),
            start=os.fsencode(start),
            end=os.fsencode(end),
            consistency=Consistency.EVENTUAL if eventual else Consistency.STRONG,
        )
        try:
            with _written(target, form) as file:
                number = write_rows(rows.pages(), file, form, lambda reached: progress.update(f"{reached} rows"))
        except KeyboardInterrupt:
            fail("interrupted", Exit.UNKNOWN, "the export is incomplete; run it again")
        except OSError as error:
            fail(f"{target} cannot be written: {error.strerror}", Exit.FAILED)
        finally:
            progress.end()
    if target != PIPE:
        print(json.dumps({"rows": number}) if json_ else count(number, "row"))


def _collect_warnings(rows: Iterator[Row], warnings: WarningSummary) -> Iterator[Row]:
    for row in rows:
        for warning in row.warnings:
            warnings.add(row.line, warning)
        yield row


def _check(rows: Iterator[Row], warnings: WarningSummary, json_: bool) -> None:
    now_ms = time.time_ns() // 1_000_000
    total = expired = 0
    for row in rows:
        total += 1
        expired += 0 < row.expire_time_ms <= now_ms
    if json_:
        print(json.dumps({"rows": total, "expired": expired, "warnings": warnings.lines()}))
        return
    notes = [count(len(warnings.lines()), "warning")] if warnings.lines() else []
    notes += [f"{expired} already expired and would be skipped"] if expired else []
    print(f"{count(total, 'row')}, {', '.join(notes) or 'no problems found'}")


@contextlib.contextmanager
def _opened(source: Path, encoding: str) -> Iterator[io.BufferedReader]:
    try:
        io.TextIOWrapper(io.BytesIO(), encoding)
    except LookupError:
        fail(f"--encoding {encoding!r} is unknown", Exit.USAGE, "for example: cp1252, latin-1 or utf-16")
    if source == PIPE:
        if sys.stdin is None:
            fail("standard input is closed", Exit.USAGE, "pass a file, or pipe one in")
        piped = sys.stdin.buffer
        yield piped if isinstance(piped, io.BufferedReader) else io.BufferedReader(io.BytesIO(piped.read()))
        return
    try:
        file = source.open("rb")
    except OSError as error:
        fail(f"{source} cannot be read: {error.strerror}", Exit.USAGE, "pass a readable file, or - for stdin")
    with file:
        yield file


@contextlib.contextmanager
def _with_advice(
    loading: Loading, journal: Journal, progress: ProgressLine, warnings: WarningSummary
) -> Iterator[None]:
    """Print the warnings at the end. If the load stops early, also say how much is done and what to do next."""
    resume = "rerun the same command to resume" if journal.path else "use --state FILE to make a load resumable"
    try:
        try:
            yield
        finally:
            progress.end()
            for text in warnings.lines():
                print(f"flotta: warning: {text}", file=sys.stderr)
    except UnusableJournal as error:
        done = f"{loading.rows} rows are loaded; once the file is writable, {resume}"
        fail(str(error), Exit.USAGE, done if loading.rows > loading.resumed_at else "nothing was written in this run")
    except BadInput as error:
        done = f"the rows before it are loaded; correct the file, and {resume}"
        fail(str(error), Exit.USAGE, done if loading.has_started else "nothing was written")
    except KeyboardInterrupt:
        fail("interrupted", Exit.UNKNOWN, f"{loading.rows} rows are loaded; {resume}")
    except FlottaError:
        print(f"flotta: {loading.rows} rows are loaded; {resume}", file=sys.stderr)
        raise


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
