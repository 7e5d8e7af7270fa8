"""The flags of `flotta load` that describe a file of records, and the listing of its columns."""

from __future__ import annotations

import csv
import re
import shlex
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Annotated

from flotta_cluster.queues.cron import ScheduleError, load_zone
from flotta_cluster.requests.request_limits import TTL_MS_MAX
from flotta_cluster.text_format import count

from flotta._core.plain_text import printable
from flotta.bulk.records.inference import Column
from flotta.bulk.records.options import ROW_NUMBER, TIME_TYPES, TYPE_NAMES, ColumnType, RecordOptions
from flotta.command_line.declarations import Option
from flotta.command_line.support import Exit, duration_ms, fail

SKIPPED_LINES_MAX = 10_000

Key = Annotated[
    str | None,
    Option("--key", metavar="COLUMN,...", help="Load records, with these columns as the key; $row numbers them."),
]
Tag = Annotated[str, Option("--tag", metavar="COLUMN", help="Start each key with this column as its tag.")]
Types = Annotated[
    list[str] | None,
    Option("--type", metavar="COLUMN=TYPE", help="Override a column's type, as in zip=str or day=date:%d/%m/%Y."),
]
Nulls = Annotated[list[str] | None, Option("--null", metavar="TEXT", help="A cell that is null in every column.")]
Separator = Annotated[
    str, Option("--separator", metavar="CHARACTER", help="Column separator, or `tab`. Default: detected.")
]
DecimalMark = Annotated[
    str, Option("--decimal", metavar="MARK", help="Decimal point or comma; also allows thousands separators.")
]
HeaderLine = Annotated[
    int, Option("--header-line", metavar="NUMBER", min=0, help="The line with the column names; 0 detects it.")
]
NoQuotes = Annotated[bool, Option("--no-quotes", help="Read quotes in CSV as ordinary characters.")]
Columns = Annotated[
    str | None, Option("--columns", metavar="NAME,...", help="The file has no header; these are its columns.")
]
SkipFirst = Annotated[
    int, Option("--skip-first", metavar="LINES", min=0, max=SKIPPED_LINES_MAX, help="Omit lines at the start.")
]
SkipLast = Annotated[
    int, Option("--skip-last", metavar="LINES", min=0, max=SKIPPED_LINES_MAX, help="Omit lines at the end.")
]
Zone = Annotated[str, Option("--zone", metavar="ZONE", help="Zone of times without one, as in Europe/Oslo or +01:00.")]
KeepEmpty = Annotated[bool, Option("--keep-empty", help="Store a row of empty cells as a record of nulls.")]
KeepHeaders = Annotated[bool, Option("--keep-headers", help="Store a row that repeats the header as a record.")]
SkipHeaders = Annotated[bool, Option("--skip-headers", help="Omit a row that repeats the header.")]
Comment = Annotated[str, Option("--comment", metavar="TEXT", help="Omit CSV lines that start with this, such as '#'.")]
Unescape = Annotated[bool, Option("--unescape", help="Remove the apostrophe that export puts before a formula.")]
FirstRow = Annotated[
    int, Option("--first-row", metavar="NUMBER", min=0, max=10**18, help="The $row of the first record.")
]
ExpireFrom = Annotated[
    str, Option("--expire-from", metavar="COLUMN", help="Each record expires at this column's time, plus --ttl.")
]
Ttl = Annotated[
    str | None, Option("--ttl", metavar="TIME", help="TTL of each record, e.g. 90d: from now, or from --expire-from.")
]

_OFFSET = re.compile(r"[+-](?:[01][0-9]|2[0-3]):[0-5][0-9]")
_SAMPLE_TIME = datetime(2004, 11, 23, 16, 45, tzinfo=UTC)  # differs from strptime's default in each part
_DECLARATION = re.compile(rf"(?P<column>.+?)=(?P<type>{'|'.join(TYPE_NAMES)})(?::(?P<format>.+))?", re.DOTALL)


def record_options(
    key: Key = None,
    tag: Tag = "",
    types: Types = None,
    nulls: Nulls = None,
    separator: Separator = "",
    decimal_mark: DecimalMark = "",
    header_line: HeaderLine = 0,
    no_quotes: NoQuotes = False,
    columns: Columns = None,
    skip_first: SkipFirst = 0,
    skip_last: SkipLast = 0,
    zone: Zone = "",
    keep_empty: KeepEmpty = False,
    keep_headers: KeepHeaders = False,
    skip_headers: SkipHeaders = False,
    comment: Comment = "",
    unescape: Unescape = False,
    first_row: FirstRow = 1,
    expire_from: ExpireFrom = "",
    ttl: Ttl = None,
    encoding: Annotated[
        str,
        Option("--encoding", metavar="NAME", help="Encoding of a file without a byte order mark, such as cp1252."),
    ] = "utf-8",
    as_is: Annotated[
        bool,
        Option("--as-is", help="Accept short records, and what looks like a total, a comment or a changed cell."),
    ] = False,
) -> RecordOptions:
    options = RecordOptions(
        key=parse_names("--key", key),
        tag=tag,
        types=parse_types(types or ()),
        nulls=frozenset(nulls or ()),
        separator=parse_separator(separator),
        decimal_mark=parse_decimal_mark(decimal_mark),
        header_line=header_line,
        encoding=encoding,
        as_is=as_is,
        no_quotes=no_quotes,
        columns=parse_names("--columns", columns),
        skip_first=skip_first,
        skip_last=skip_last,
        zone=parse_zone(zone),
        keep_empty=keep_empty,
        keep_headers=keep_headers,
        skip_headers=skip_headers,
        comment=comment,
        unescape=unescape,
        first_row=first_row,
        expire_from=expire_from,
        ttl_ms=parse_ttl_ms(ttl),
    )
    check_combination(options)
    return options


def parse_names(flag: str, text: str | None) -> tuple[str, ...]:
    """A name that contains a comma is quoted as in CSV."""
    if text is None:
        return ()
    cells = next(csv.reader([" ".join(text.splitlines())], skipinitialspace=True), [])
    names = tuple(cell.strip() for cell in cells)
    if not names or not all(names):
        fail(f"{flag} {text!r} has an empty name", Exit.USAGE, f"name the columns; put '{ROW_NUMBER}' in single quotes")
    return names


def parse_types(declarations: Sequence[str]) -> dict[str, ColumnType]:
    types = {}
    for text in declarations:
        match = _DECLARATION.fullmatch(text)
        if match is None:
            hint = f"the types are {', '.join(TYPE_NAMES)}; repeat --type for each column"
            fail(f"--type {text!r} is not COLUMN=TYPE", Exit.USAGE, hint)
        if match["format"] and match["type"] not in TIME_TYPES:
            fail(f"--type {text!r} has a format", Exit.USAGE, f"only {', '.join(TIME_TYPES)} take one")
        if match["format"]:
            _check_time_format(text, match["format"])
        if match["column"] in types:
            fail(f"--type names {match['column']!r} twice", Exit.USAGE, "omit one of them")
        types[match["column"]] = ColumnType(match["type"], match["format"] or "")
    return types


def _check_time_format(declaration: str, time_format: str) -> None:
    hint = "a format looks like %d/%m/%Y %H:%M:%S, where %m is the month and %M the minute"
    try:
        _read_sample_time(time_format)
    except re.error:
        fail(f"--type {declaration!r} has the same directive twice", Exit.USAGE, hint)
    except ValueError as error:
        fail(f"--type {declaration!r} has an invalid format: {error}", Exit.USAGE, hint)


def _read_sample_time(time_format: str) -> datetime:
    return datetime.strptime(_SAMPLE_TIME.strftime(time_format), time_format)  # noqa: DTZ007


def time_format_warnings(options: RecordOptions) -> Iterator[str]:
    """Warn about time formats that lack a part, which `strptime` would fill in silently."""
    for name, declared in options.types.items():
        if not declared.time_format:
            continue
        moment = _read_sample_time(declared.time_format)
        if moment.year != _SAMPLE_TIME.year:
            yield f"the format of {name!r} has no year (%Y), so every date is in {moment.year}"
        elif moment.month != _SAMPLE_TIME.month:
            yield f"the format of {name!r} has no month (%m), so every date is in January"
        elif declared.name != "date" and _confuses_am_and_pm(declared.time_format):
            yield f"the format of {name!r} needs both %I and %p to read the hours after noon"


def _confuses_am_and_pm(time_format: str) -> bool:
    return ("%I" in time_format) != ("%p" in time_format)


def parse_zone(text: str) -> tzinfo | None:
    if not text:
        return None
    if _OFFSET.fullmatch(text):
        return datetime.strptime(text, "%z").tzinfo
    try:
        return load_zone(text)
    except ScheduleError:
        fail(f"--zone {text!r} is unknown", Exit.USAGE, "for example: UTC, Europe/Oslo or +01:00")


def parse_ttl_ms(text: str | None) -> int:
    ttl_ms = 0 if text is None else duration_ms(text, "--ttl")
    if ttl_ms > TTL_MS_MAX:
        fail(f"--ttl {text!r} is too long", Exit.USAGE, f"the limit is {TTL_MS_MAX}ms")
    return ttl_ms


def check_combination(options: RecordOptions) -> None:
    flags = options.csv_flags
    if options.tag:
        flags.append("--tag")
    if options.types:
        flags.append("--type")
    if options.expire_from:
        flags.append("--expire-from")
    if options.ttl_ms:
        flags.append("--ttl")
    if flags and not options.key:
        hint = "add --key with the columns that identify a record"
        fail(f"these flags apply only to records: {', '.join(flags)}", Exit.USAGE, hint)
    if options.header_line and (options.columns or options.skip_first):
        fail("--header-line cannot be combined with --columns or --skip-first", Exit.USAGE, "omit one of them")
    if options.keep_headers and options.skip_headers:
        fail("--keep-headers cannot be combined with --skip-headers", Exit.USAGE, "omit one of them")
    if options.first_row != 1 and ROW_NUMBER not in options.key_columns:
        fail(f"--first-row applies only to a key with {ROW_NUMBER}", Exit.USAGE, "omit it")
    if options.zone is not None and any("%Z" in declared.time_format for declared in options.types.values()):
        hint = "write the zone's name in the format instead, as in %H:%M UTC"
        fail("--zone would override the zone that %Z reads", Exit.USAGE, hint)


def parse_separator(text: str) -> str:
    if text in ("tab", r"\t"):
        return "\t"
    if len(text) > 1 or text in ('"', "\r", "\n"):
        fail(f"--separator {text!r} is not valid", Exit.USAGE, "pass one character other than a quote, or `tab`")
    return text


def parse_decimal_mark(text: str) -> str:
    if text not in ("", ".", ","):
        fail(f"--decimal {text!r} is not valid", Exit.USAGE, "pass a point or a comma")
    return text


def format_columns(columns: Sequence[Column]) -> list[str]:
    """One line for each column."""
    names = [printable(column.name[:60]) for column in columns]
    name_width = max(map(len, names), default=0)
    type_width = max((len(column.type.name) for column in columns), default=0)
    lines = []
    for name, column in zip(names, columns, strict=True):
        details = [count(column.nulls, "null")] if column.nulls else []
        if column.note:
            details.append(printable(column.note))
        lines.append(f"{name:<{name_width}}  {column.type.name:<{type_width}}  {'; '.join(details)}".rstrip())
    return lines


def column_report(column: Column) -> dict[str, str | int]:
    return {"name": column.name, "type": column.type.name, "nulls": column.nulls, "note": column.note}


def suggest_key(command: Sequence[str], columns: Sequence[str]) -> str:
    """The hint for a file of records that was given without --key."""
    names = [name for name in columns if name and "," not in name and len(name) <= 60]
    ids = [name for name in names if name.lower() in ("id", "key")]
    example = (ids + names)[0] if len(names) > 1 else "COLUMN"  # a single name may be a title
    words = shlex.join([*command, "--key", example])
    return f"to store each record as JSON, name the columns that identify it: {words}"
