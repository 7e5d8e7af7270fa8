"""`flotta load` and `flotta export`: rows from a file, and into one."""

from __future__ import annotations

import contextlib
import io
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, BinaryIO

from flotta_cluster.hashing import DEFAULT_TABLE
from typer import Argument, Option

from flotta.bulk.atomic_files import atomic_file
from flotta.bulk.fields import BadInput
from flotta.bulk.formats import mark_unfinished, read_rows, write_rows
from flotta.bulk.journal import Journal, UnusableJournal
from flotta.bulk.loading import Loading
from flotta.bulk.progress import ProgressLine
from flotta.bulk.rows import Row
from flotta.command_line.commands.key_commands import client_of
from flotta.command_line.commands.keys import Gateway, Json, Table, Timeout
from flotta.command_line.commands.scan import End, Prefix, Start
from flotta.command_line.support import Exit, duration_ms, explained, fail, find, where_to_look
from flotta.errors import FlottaError
from flotta.models import Consistency

PIPE = Path("-")
_Source = Annotated[Path, Argument(metavar="FILE", help="JSON Lines or CSV; - is standard input.")]
_Target = Annotated[Path, Argument(metavar="[FILE]", help="Left out, or -: standard output.")]


def load(
    source: _Source,
    encoding: Annotated[
        str,
        Option("--encoding", metavar="NAME", help="Encoding of a file without a byte order mark, such as cp1252."),
    ] = "utf-8",
    state: Annotated[
        Path | None,
        Option("--state", metavar="PATH", help="File for the progress. Default: FILE.loading."),
    ] = None,
    check: Annotated[bool, Option("--check", help="Only check the rows, up to the first bad one.")] = False,
    as_is: Annotated[bool, Option("--as-is", help="Accept keys of CSV such as 1.5E+12 or #N/A.")] = False,
    if_absent: Annotated[
        bool, Option("--if-absent", help="Skip rows whose keys exist, so that no value is replaced.")
    ] = False,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "60s",
    json_: Json = False,
) -> None:
    """Store the rows of a file. After an interruption, run the same command again to continue. Standard input and
    other pipes need --state for that.

    The file has JSON objects, one per line, or CSV whose first line names the columns. A row has the fields key and
    value, or key_base64 and value_base64. It may have ttl_ms or expire_time_ms.
    """
    where, patience_ms = find(gateway=gateway), duration_ms(timeout, "--timeout")
    in_doubt = "some of the next rows may be loaded, too"
    with (
        _opened(source, encoding) as file,
        client_of(where, timeout) as client,
        explained(where_to_look(where), in_doubt, in_parts=True),
    ):
        regular = source != PIPE and source.is_file()
        journal = Journal(state or (source.with_name(f"{source.name}.loading") if regular else None))
        progress = ProgressLine(sys.stderr)
        size = source.stat().st_size if regular else 0

        def tell() -> None:
            part = f", {100 * file.tell() // size} %" if size else ""
            waits = f"; waiting, as {loading.waits_for}" if loading.waits_for else ""
            progress.tell(f"{loading.rows} rows{part}{waits}")

        loading = Loading(client.table(table), where.gateway, journal, patience_ms, tell, if_absent=if_absent)
        with _with_advice(loading, journal, progress, check):
            doubts = Doubts()
            rows = doubts.of(read_rows(file, encoding, as_is=as_is))
            if check:
                number = sum(1 for _ in rows)
                doubts.tell()
                print(f"{_rows(number)}, {'see above' if doubts.first else 'nothing wrong'}")
                return
            loading.run(rows)
        doubts.tell()
    facts = {"rows": loading.rows, "before": loading.resumed_at, "expired": loading.expired}
    if json_:
        print(json.dumps(facts | ({"skipped": loading.skipped} if if_absent else {})))
        return
    before = f", {loading.resumed_at} of them before" if loading.resumed_at else ""
    expired = f"; {loading.expired} had expired and were left out" if loading.expired else ""
    skipped = f"; {loading.skipped} skipped because the key exists" if if_absent else ""
    print(f"{_rows(loading.rows)}{before}{expired}{skipped}")


def export(
    target: _Target = PIPE,
    prefix: Prefix = "",
    start: Start = "",
    end: End = "",
    csv: Annotated[bool, Option("--csv", help="Write CSV; the default for names that end in .csv.")] = False,
    eventual: Annotated[bool, Option("--eventual", help="Any replica may answer; it may lag behind.")] = False,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "60s",
    json_: Json = False,
) -> None:
    """Write the rows of a range to a file that `flotta load` reads: JSON Lines or CSV. Without options: all rows of
    `default`.

    --timeout applies to each page of rows. The file gets its name when it is complete.
    """
    where = find(gateway=gateway)
    form = "csv" if csv or target.suffix.lower() == ".csv" else "json"
    progress = ProgressLine(sys.stderr)
    with client_of(where, timeout) as client, explained(where_to_look(where), "the rows were not read; try again"):
        rows = client.table(table).scan(
            os.fsencode(prefix),
            start=os.fsencode(start),
            end=os.fsencode(end),
            consistency=Consistency.EVENTUAL if eventual else Consistency.STRONG,
        )
        try:
            with _written(target, form) as file:
                number = write_rows(rows.pages(), file, form, lambda reached: progress.tell(f"{reached} rows"))
        except KeyboardInterrupt:
            fail("interrupted", Exit.UNKNOWN, "the export is not whole; begin it again")
        except OSError as error:
            fail(f"{target} cannot be written: {error.strerror}", Exit.FAILED)
        finally:
            progress.end()
    if target != PIPE:
        print(json.dumps({"rows": number}) if json_ else _rows(number))


class Doubts:
    """Counts rows that another program may have changed. `first` describes the first one."""

    def __init__(self) -> None:
        self.first = ""
        self._others = 0

    def of(self, rows: Iterator[Row]) -> Iterator[Row]:
        """The same rows, which are counted on the way."""
        for row in rows:
            if row.doubt and self.first:
                self._others += 1
            elif row.doubt:
                self.first = f"line {row.line}: {row.doubt}"
            yield row

    def tell(self) -> None:
        if self.first:
            others = f" ({_rows(self._others)} more like it)" if self._others else ""
            print(f"flotta: {self.first}{others}", file=sys.stderr)


def _rows(number: int) -> str:
    return f"{number} row{'' if number == 1 else 's'}"


@contextlib.contextmanager
def _opened(source: Path, encoding: str) -> Iterator[io.BufferedReader]:
    try:
        io.TextIOWrapper(io.BytesIO(), encoding)
    except LookupError:
        fail(f"--encoding {encoding!r} is unknown", Exit.USAGE, "write for example cp1252, latin-1 or utf-16")
    if source == PIPE:
        if sys.stdin is None:
            fail("standard input is closed", Exit.USAGE, "name a file, or pipe one in")
        piped = sys.stdin.buffer
        yield piped if isinstance(piped, io.BufferedReader) else io.BufferedReader(io.BytesIO(piped.read()))
        return
    try:
        file = source.open("rb")
    except OSError as error:
        fail(f"{source} cannot be read: {error.strerror}", Exit.USAGE, "name a file that can be read, or - for a pipe")
    with file:
        yield file


@contextlib.contextmanager
def _with_advice(loading: Loading, journal: Journal, progress: ProgressLine, check: bool) -> Iterator[None]:
    """If the load ends early, say how much is done and what to do next."""
    again = "the same command goes on there" if journal.path else "with --state FILE a load can go on after a break"
    try:
        yield
    except UnusableJournal as error:
        progress.end()
        written = loading.rows > loading.resumed_at
        done = (
            f"{loading.rows} rows are loaded; once it can be written, {again}" if written else "nothing was written now"
        )
        fail(str(error), Exit.USAGE, done)
    except BadInput as error:
        progress.end()
        done = "nothing was written" if check else f"the rows before it are loaded; correct the file, and {again}"
        fail(str(error), Exit.USAGE, done)
    except KeyboardInterrupt:
        progress.end()
        fail("interrupted", Exit.UNKNOWN, f"{loading.rows} rows are loaded; {again}")
    except FlottaError:
        progress.end()
        print(f"flotta: {loading.rows} rows are loaded; {again}", file=sys.stderr)
        raise
    progress.end()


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
