"""`flotta load`: copies rows or records from a file."""

from __future__ import annotations

import contextlib
import io
import json
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, NoReturn

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_cluster.text_format import count
from flotta_runtime import path_checks

from flotta._core.plain_text import printable
from flotta._sync.client import Client
from flotta.bulk.fields import BadInput, UnknownColumns
from flotta.bulk.journal import Journal, UnusableJournal
from flotta.bulk.loading import Loading, RefusedRow
from flotta.bulk.plan import OnConflict
from flotta.bulk.progress import ProgressLine
from flotta.bulk.records.options import RecordOptions
from flotta.bulk.records.reading import Records, read_keys_and_values, read_records
from flotta.bulk.records.spool import NoTemporarySpace
from flotta.bulk.records.table_fit import TableComparison
from flotta.bulk.rows import Row
from flotta.bulk.unpacking import unpacked
from flotta.command_line.commands.rows import record_flags
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Table, Timeout
from flotta.command_line.declarations import Argument, Option, OptionGroup
from flotta.command_line.support import Exit, duration_ms, explained, fail, find, gateway_hint
from flotta.errors import FlottaError

PIPE = Path("-")
NOTHING_WRITTEN = "nothing was written in this run"
_Source = Annotated[
    Path, Argument(metavar="FILE", help="CSV or JSON, which may be gzipped or zipped; - is standard input.")
]


def load(
    source: _Source,
    options: Annotated[RecordOptions, OptionGroup(record_flags.record_options)],
    state: Annotated[
        Path | None,
        Option("--state", metavar="PATH", help="Progress file, for resuming. Default: FILE.loading."),
    ] = None,
    check: Annotated[
        bool, Option("--check", help="Validate the file without loading it; stops at the first error.")
    ] = False,
    if_absent: Annotated[bool, Option("--if-absent", help="Skip rows whose keys already exist.")] = False,
    replace: Annotated[bool, Option("--replace", help="Overwrite keys that have a different value.")] = False,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "60s",
    json_: Json = False,
) -> None:
    """Import rows or records from a CSV or JSON file.

    With --key, the file has records: CSV with any columns, JSON Lines, or a JSON array. Each record is stored
    as a JSON object. The column types are printed, and a missing table is created.

    Without --key, the file is JSON Lines or CSV, as `flotta export` writes it. Each row needs key and value, or
    key_base64 and value_base64 for binary data. ttl_ms or expire_time_ms is optional; 0 means never.

    Rows that have already expired are skipped and counted. Rows without an expiry get the table's default TTL.

    The whole file is checked and compared with the table first. If a key has a different value there, nothing is
    written, unless you pass --replace or --if-absent.

    Suspicious rows, such as a key with surrounding spaces, produce one warning per kind of problem. Warnings do not
    change what is stored, or the exit code. Use --check to see them first.

    To resume an interrupted load, run the same command again. Standard input and other pipes need --state to be
    resumable.

    Examples:
        flotta load trips.csv --table trips --key day,driver
        flotta load users.csv --check
        flotta load users.csv --table users --if-absent
    """
    request = _LoadRequest(
        source=source,
        options=options,
        state=state,
        table=table,
        gateway=gateway,
        timeout=timeout,
        check=check,
        on_conflict=_on_conflict(if_absent=if_absent, replace=replace),
        json=json_,
    )
    _Load(request).run()


def _on_conflict(*, if_absent: bool, replace: bool) -> OnConflict:
    if if_absent and replace:
        fail("--replace cannot be combined with --if-absent", Exit.USAGE, "omit one of them")
    if if_absent:
        return OnConflict.SKIP
    return OnConflict.REPLACE if replace else OnConflict.REFUSE


@dataclass(frozen=True, slots=True)
class _LoadRequest:
    """The arguments of `flotta load`."""

    source: Path
    options: RecordOptions
    state: Path | None
    table: str
    gateway: str | None
    timeout: str
    check: bool
    on_conflict: OnConflict
    json: bool

    def is_regular_file(self) -> bool:
        try:
            return self.source != PIPE and path_checks.is_file(self.source)
        except OSError as error:
            _fail_to_read(self.source, error)

    def journal_path(self) -> Path | None:
        if self.state is None and self.is_regular_file():
            return self.source.with_name(f"{self.source.name}.loading")
        return self.state

    def command(self) -> list[str]:
        """The command with the flags that say what is loaded, and where to."""
        words = ["flotta", "load", str(self.source)]
        if self.table != DEFAULT_TABLE:
            words += ["--table", self.table]
        if self.gateway is not None:
            words += ["--gateway", self.gateway]
        if self.options.encoding != "utf-8":
            words += ["--encoding", self.options.encoding]
        return words


class _Load:
    """One run of `flotta load`."""

    def __init__(self, request: _LoadRequest) -> None:
        self._request = request
        self._where = find(gateway=request.gateway)
        self._timeout_ms = duration_ms(request.timeout, "--timeout")
        self._journal = Journal(request.journal_path())
        self._progress = ProgressLine(sys.stderr)
        self._report: dict[str, Any] = {}

    def run(self) -> None:
        request = self._request
        options = request.options
        with contextlib.ExitStack() as stack:
            file = stack.enter_context(_opened(request.source, options.encoding))
            client = stack.enter_context(client_of(self._where, request.timeout))
            in_doubt = "some of the following rows may have been loaded too"
            stack.enter_context(explained(gateway_hint(self._where), in_doubt, in_parts=True))
            has_tags = bool(options.tag)
            may_create = bool(options.key) and not request.check
            needs_table = may_create and _needs_table(client, request.table, tags=has_tags)
            is_resumed = not request.check and _is_resumed(self._journal, needs_table=needs_table)
            records = self._read(file, stack)
            warnings = [*record_flags.time_format_warnings(options), *records.warnings]
            if not needs_table and not is_resumed:
                warnings += self._compare_with_table(client, records)
            _print_warnings(warnings)
            if_absent = request.on_conflict is OnConflict.SKIP
            rows = records.rows if options.key or if_absent else records.rows.last_of_each_key()
            if request.check:
                _check(rows, warnings, self._report, request.json)
                return
            if needs_table:
                client.create_table(request.table, tags=has_tags, exist_ok=True)
                print(f"flotta: created the table {printable(request.table)}", file=sys.stderr)
            loading = self._new_loading(client, records)
            with _with_advice(loading, self._journal, self._progress):
                loading.run(rows)
        if loading.unwritten.outliving:
            rows_text = count(loading.unwritten.outliving, "row")
            _print_warnings([f"the table keeps a later expiry, or none, for {rows_text}; --replace uses the file's"])
        _print_result(loading, self._report, if_absent, request.json)

    def _read(self, file: io.BufferedReader, stack: contextlib.ExitStack) -> Records:
        """Read and check the whole file. `stack` closes the records."""
        options = self._request.options
        read = read_records if options.key else read_keys_and_values
        with _before_loading(self._progress, self._request.command()):
            content = stack.enter_context(unpacked(file))
            records = stack.enter_context(read(content, options, self._progress.update))
        if options.key:
            self._report_columns(records)
        return records

    def _report_columns(self, records: Records) -> None:
        self._report["columns"] = [record_flags.column_report(column) for column in records.columns]
        if not self._request.json:
            for line in record_flags.format_columns(records.columns):
                print(line, flush=True)

    def _compare_with_table(self, client: Client, records: Records) -> list[str]:
        request = self._request
        table = client.table(request.table)
        comparison = TableComparison(table, records, request.options, self._timeout_ms, self._progress.update)
        with _before_loading(self._progress, request.command()):
            return list(comparison.warnings(request.on_conflict))

    def _new_loading(self, client: Client, records: Records) -> Loading:
        request = self._request

        def show_progress() -> None:
            text = f"{loading.rows} rows of {records.rows.count}"
            if loading.waits_for:
                text += f"; waiting: {loading.waits_for}"
            self._progress.update(text)

        loading = Loading(
            client.table(request.table),
            self._where.gateway,
            self._journal,
            self._timeout_ms,
            show_progress,
            on_conflict=request.on_conflict,
            is_same=records.is_same,
            unit=records.unit,
            default_ttl_ms=next((info.default_ttl_ms for info in client.tables() if info.name == request.table), 0),
        )
        return loading


def _needs_table(client: Client, name: str, *, tags: bool) -> bool:
    """Whether the table must be created. Asked before the file is read, which may take long."""
    if name == DEFAULT_TABLE and not tags:
        return False
    info = next((info for info in client.tables() if info.name == name), None)
    if info is not None and tags and not info.tags:
        fail(f"--tag needs a table with tags, but {name} has none", Exit.USAGE, "omit --tag, or name a new table")
    return info is None


def _is_resumed(journal: Journal, *, needs_table: bool) -> bool:
    """Then the table has the load's own rows, and the first run has compared it."""
    try:
        is_resumed = journal.read() is not None
    except UnusableJournal as error:
        fail(str(error), Exit.USAGE, NOTHING_WRITTEN)
    if is_resumed and needs_table:
        fail(str(journal.of_another_table()), Exit.USAGE, NOTHING_WRITTEN)
    return is_resumed


def _print_warnings(warnings: Iterable[str]) -> None:
    for text in warnings:
        print(f"flotta: warning: {printable(text)}", file=sys.stderr)


def _print_result(loading: Loading, report: dict[str, Any], if_absent: bool, json_: bool) -> None:
    if json_:
        facts = {"rows": loading.rows, "before": loading.resumed_at, "expired": loading.unwritten.expired}
        if if_absent:
            facts["skipped"] = loading.unwritten.skipped
        print(json.dumps(facts | report))
        return
    before = f", {loading.resumed_at} of them loaded earlier" if loading.resumed_at else ""
    expired = f"; {loading.unwritten.expired} skipped as already expired" if loading.unwritten.expired else ""
    skipped = f"; {loading.unwritten.skipped} skipped because the key exists" if if_absent else ""
    scope = " (in this run)" if before and (expired or skipped) else ""
    print(f"{count(loading.rows, 'row')}{before}{expired}{skipped}{scope}")


def _check(rows: Iterable[Row], warnings: Sequence[str], report: dict[str, Any], json_: bool) -> None:
    now_ms = time.time_ns() // 1_000_000
    total = expired = 0
    for row in rows:
        total += 1
        expired += 0 < row.expire_time_ms <= now_ms
    if json_:
        print(json.dumps({"rows": total, "expired": expired, "warnings": warnings} | report))
        return
    notes = [count(len(warnings), "warning")] if warnings else []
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
        _fail_to_read(source, error)
    with file:
        yield file


def _fail_to_read(source: Path, error: OSError) -> NoReturn:
    fail(f"{source} cannot be read: {error.strerror}", Exit.USAGE, "pass a readable file, or - for stdin")


@contextlib.contextmanager
def _before_loading(progress: ProgressLine, command: Sequence[str]) -> Iterator[None]:
    try:
        try:
            yield
        finally:
            progress.end()
    except UnknownColumns as error:
        fail(f"{error}; nothing was written", Exit.USAGE, record_flags.suggest_key(command, error.columns))
    except BadInput as error:
        fail(str(error), Exit.USAGE, "nothing was written")
    except NoTemporarySpace as error:
        fail(str(error), Exit.FAILED, "nothing was written")
    except KeyboardInterrupt:
        fail("interrupted", Exit.UNKNOWN, "nothing was written")


@contextlib.contextmanager
def _with_advice(loading: Loading, journal: Journal, progress: ProgressLine) -> Iterator[None]:
    """If the load stops early, say how much is done and what to do next."""
    resume = "rerun the same command to resume" if journal.path else "use --state FILE to make a load resumable"
    try:
        try:
            yield
        finally:
            progress.end()
    except UnusableJournal as error:
        done = f"{loading.rows} rows are loaded; once the file is writable, {resume}"
        fail(str(error), Exit.USAGE, done if loading.rows > loading.resumed_at else NOTHING_WRITTEN)
    except RefusedRow as error:
        fail(str(error), Exit.USAGE, f"the rows before it are loaded; correct the file, and {resume}")
    except NoTemporarySpace as error:
        fail(str(error), Exit.FAILED, f"{loading.rows} rows are loaded; {resume}")
    except KeyboardInterrupt:
        fail("interrupted", Exit.UNKNOWN, f"at least {loading.rows} rows are loaded; {resume}")
    except FlottaError:
        print(f"flotta: {loading.rows} rows are loaded; {resume}", file=sys.stderr)
        raise
