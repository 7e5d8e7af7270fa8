"""`flotta index`: creates, lists, drops and queries the secondary indexes of a table."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import Annotated, Any, Final

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.hashing import DEFAULT_TABLE, tag_of
from flotta_cluster.indexes.definitions import TAG
from flotta_cluster.indexes.totals import value_text
from flotta_cluster.indexes.values import NULL_TEXT, parse_value

from flotta._core.plain_text import printable
from flotta._sync.tables import Table as TableHandle
from flotta.any_of import AnyOf
from flotta.command_line import tables
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Table, Timeout
from flotta.command_line.commands.rows.scan import Count, KeysOnly, Limit, Offset, Token, check_count, print_rows
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.help_pages import GroupWithHelp
from flotta.command_line.support import (
    INDEX_HINT,
    USAGE_HINT,
    Exit,
    explained,
    fail,
    find,
    gateway_hint,
    token_bytes,
)
from flotta.errors import InvalidArgumentError
from flotta.keys import key
from flotta.models import IndexField, IndexInfo

group = GroupWithHelp(
    help="""Create, list, drop and query secondary indexes.

    An index finds the rows of a table by fields of their JSON values.

    Examples:
        flotta index create email email:str --table users
    """,
)
Name = Annotated[str, Argument(metavar="NAME", help="Index name.")]
TagType = Annotated[
    str | None,
    Option("--tag-type", metavar="TYPE", help="Read a `$tag` as flotta.key does: str, int, uuid, date or datetime."),
]
_TAG_TYPES: Final = ("str", "int", "uuid", "date", "datetime")
_FIELD_OPTIONS: Final = ("list", "ignore_case")


@group.subcommand()
def create(
    name: Name,
    fields: Annotated[list[str], Argument(metavar="FIELD...", help="One to four of PATH:TYPE or PATH:TYPE=DEFAULT.")],
    unique: Annotated[bool, Option("--unique", help="Reject rows with the same values as another.")] = False,
    strict: Annotated[
        bool | None, Option("--strict/--no-strict", help="Reject rows that do not fit (the default), or skip them.")
    ] = None,
    no_wait: Annotated[bool, Option("--no-wait", help="Return as soon as the build has started.")] = False,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "30s",
    json_: Json = False,
) -> None:
    """Create an index, and show the progress of its build.

    The types are str, int, float, decimal, bool, date, datetime, naive_datetime and uuid. The fields `$created`,
    `$updated` and `$tag` need none. Add `:list` to the type for a list, and `:ignore_case` to treat A to Z as a to z.

    An existing index that is not strict becomes so if all rows fit it, unless it was declared with --no-strict.

    If you interrupt the command, the build continues; run it again to wait. --timeout applies to each request.

    Examples:
        flotta index create recent customer:str '$created'
        flotta index create tagged tags:str:list:ignore_case
    """
    last_line = ""

    def report(info: IndexInfo) -> None:
        nonlocal last_line
        if info.state == "building" and (line := _details(info)) != last_line:
            print(printable(f"building: {line}"), file=sys.stderr)
            last_line = line

    with _open_table(table, gateway, timeout) as handle:
        parsed = [_parse_field(field) for field in fields]
        index = handle.create_index(
            name, parsed, unique=unique, strict=strict, exist_ok=True, wait=not no_wait, on_progress=report
        )
        info = index.info()
    summary = f"{name} is {info.state}; {_details(info)}".removesuffix("; ")
    print(json.dumps(asdict(info), indent=2, default=str) if json_ else printable(summary))


@group.subcommand("list")
def list_(table: Table = DEFAULT_TABLE, gateway: Gateway = None, timeout: Timeout = "5s", json_: Json = False) -> None:
    """List a table's indexes, with the progress of builds.

    Examples:
        flotta index list --table orders
    """
    with _open_table(table, gateway, timeout) as handle:
        indexes = handle.indexes()
    if json_:
        print(json.dumps([asdict(info) for info in indexes], indent=2, default=str))
        return
    listing = tables.table("index", "fields", "unique", "state", "details")
    for info in indexes:
        fields = " ".join(map(_format_field, info.fields))
        details = "; ".join(filter(None, (_strictness(info), _details(info))))
        listing.add_row(info.name, fields, "yes" if info.unique else "no", info.state, details)
    tables.console().print(listing)


@group.subcommand()
def drop(
    name: Name, table: Table = DEFAULT_TABLE, gateway: Gateway = None, timeout: Timeout = "30s", json_: Json = False
) -> None:
    """Drop an index, or cancel its build.

    The table's rows are unchanged.

    Examples:
        flotta index drop recent --table orders
    """
    with _open_table(table, gateway, timeout) as handle:
        handle.drop_index(name)
    print(json.dumps({"name": name, "dropped": True}) if json_ else printable(f"{name} is dropped"))


@group.subcommand()
def scan(
    name: Name,
    values: Annotated[list[str] | None, Argument(metavar="[VALUE]...", help="Values of the leading fields.")] = None,
    any_of: Annotated[
        list[str] | None, Option("--any-of", metavar="VALUE", help="A value of the next field; repeat it to match any.")
    ] = None,
    start: Annotated[str | None, Option("--start", metavar="VALUE", help="Start of the range (inclusive).")] = None,
    end: Annotated[str | None, Option("--end", metavar="VALUE", help="End of the range (exclusive).")] = None,
    prefix: Annotated[str | None, Option("--prefix", metavar="TEXT", help="Beginning of a string.")] = None,
    tag_type: TagType = None,
    limit: Limit = None,
    offset: Offset = 0,
    keys_only: KeysOnly = False,
    count: Count = False,
    sum_: Annotated[
        str | None, Option("--sum", metavar="FIELD", help="Print the sum of this int or decimal field.")
    ] = None,
    group_by: Annotated[
        str | None, Option("--group-by", metavar="FIELD", help="Count or sum for each value of this field.")
    ] = None,
    reverse: Annotated[bool, Option("--reverse", help="Scan in descending order.")] = False,
    invalid: Annotated[bool, Option("--invalid", help="List the rows that cannot be indexed.")] = False,
    token: Token = "",
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "5s",
    json_: Json = False,
) -> None:
    r"""List, count or sum the rows with given field values.

    Prints rows as `flotta scan` does, in index order. --start, --end and --prefix apply to the field after the last
    VALUE, or after that of --any-of. The VALUE `\N` matches null. Put `--` before negative values.

    For keys from `flotta.key` or `flotta load --tag`, the value for `$tag` needs --tag-type. For other keys, write it
    with its braces, as in `{ann}`.

    Examples:
        flotta index scan recent ann --reverse --limit 20
        flotta index scan recent --any-of ann --any-of bob
        flotta index scan usage --sum cents --group-by meter
    """
    texts = values or []
    has_range = start is not None or end is not None or prefix is not None
    check_count(count, keys_only, reverse, offset, token)
    if sum_ is not None and (count or invalid or keys_only or reverse or offset or token or limit is not None):
        others = "--count, --invalid, --keys-only, --reverse, --limit, --offset and --token"
        fail("--sum adds up all matching rows", Exit.USAGE, f"omit {others}")
    if group_by is not None and sum_ is None and (not count or limit is not None):
        fail("--group-by needs --sum, or --count without --limit", Exit.USAGE, USAGE_HINT)
    if tag_type is not None and tag_type not in _TAG_TYPES:
        fail(f"--tag-type is {tag_type!r:.80}; it must be one of {', '.join(_TAG_TYPES)}", Exit.USAGE, USAGE_HINT)
    if invalid and (texts or any_of or has_range or offset or count or reverse):
        fail(
            "--invalid lists all invalid rows",
            Exit.USAGE,
            "omit VALUE, --any-of, --start, --end, --prefix, --offset, --count and --reverse",
        )
    reached = token_bytes(token, "--token")
    paging: dict[str, Any] = {"limit": limit, "keys_only": keys_only, "token": reached or None}
    with _open_table(table, gateway, timeout) as handle:
        index = handle.index(name)
        fields = index.info().fields
        if len(texts) + bool(any_of) + has_range > len(fields):
            fail(f"too many values: the fields are {' '.join(map(_format_field, fields))}", Exit.USAGE, INDEX_HINT)
        fixed = [_parse_or_null(field, text, tag_type) for field, text in zip(fields, texts, strict=False)]
        if any_of:
            fixed.append(AnyOf(_parse_or_null(fields[len(texts)], text, tag_type) for text in any_of))
        bounds: dict[str, Any] = {} if prefix is None else {"prefix": prefix}
        for bound, text in (("start", start), ("end", end)):
            if text is not None:
                bounds[bound] = _parse(fields[len(fixed)], text, tag_type)
        if sum_ is not None:
            _print_totals("sum", index.sum(sum_, *fixed, **bounds, group_by=group_by), json_)
        elif count:
            options: dict[str, Any] = {"limit": limit, "group_by": group_by}
            _print_totals("count", index.count(*fixed, **bounds, **options), json_)
        elif invalid:
            print_rows(index.invalid(**paging), reached, keys_only, json_)
        else:
            rows = index.scan(*fixed, **bounds, reverse=reverse, offset=offset, **paging)
            print_rows(rows, reached, keys_only, json_)


def _print_totals(name: str, result: Any, json_: bool) -> None:
    """A number, or a line for each group. In JSON a decimal is a string, which no parser rounds."""
    if not isinstance(result, dict):
        print(json.dumps({name: result}, default=value_text) if json_ else value_text(result))
        return
    for value, number in result.items():
        if json_:
            print(json.dumps({"group": value, name: number}, default=value_text))
        else:
            print(printable(value_text(value)), value_text(number), sep="\t")


@contextmanager
def _open_table(name: str, gateway: str | None, timeout: str) -> Iterator[TableHandle[bytes]]:
    where = find(gateway=gateway)
    with (
        explained(gateway_hint(where), "run the command again", INDEX_HINT),
        client_of(where, timeout) as client,
    ):
        yield client.table(name)


def _parse_field(text: str) -> IndexField:
    declaration, has_default, default_text = text.partition("=")
    path, _, typing = declaration.partition(":")
    type_name, *options = typing.split(":")
    if not type_name and not path.startswith("$"):
        raise InvalidArgumentError(f"FIELD {text!r} needs a type, as in {path}:str")
    for option in options:
        if option not in _FIELD_OPTIONS:
            raise InvalidArgumentError(f"FIELD {text!r} has the option {option!r}; use {' or '.join(_FIELD_OPTIONS)}")
    default = _parse(IndexField(path, type_name), default_text) if has_default else None
    return IndexField(path, type_name, default, ignore_case="ignore_case" in options, is_list="list" in options)


def _format_field(field: IndexField) -> str:
    text = f"{field.path}:{field.type}"
    if field.is_list:
        text += ":list"
    if field.ignore_case:
        text += ":ignore_case"
    if field.default is not None:
        text += f"={field.default}"
    return text


def _parse(field: IndexField, text: str, tag_type: str | None = None) -> Any:
    try:
        if field.path == TAG and tag_type is not None:
            return key(tag=parse_value(tag_type, text))
        if field.path == TAG and tag_of(text.encode()) == text.encode():
            advice = f"add --tag-type for keys from flotta.key or flotta load --tag, or write {{{text}}} for other keys"
            fail(f"the value {text!r:.80} for {TAG} could mean two tags", Exit.USAGE, printable(advice))
        return parse_value(str(field.type), text)
    except InvalidArgument as error:
        raise InvalidArgumentError(f"{field.path}: {error.message}") from None


def _parse_or_null(field: IndexField, text: str, tag_type: str | None) -> Any:
    return None if text == NULL_TEXT else _parse(field, text, tag_type)


def _strictness(info: IndexInfo) -> str:
    if info.skips_invalid:
        return "skips invalid rows"
    return "strict" if info.strict else ""


def _details(info: IndexInfo) -> str:
    progress = f"{info.rows:,} rows, {info.shards_ready} of {info.shards} shards" if info.state == "building" else ""
    invalid = "has invalid rows, which `flotta index scan --invalid` lists" if info.invalid_rows else ""
    return "; ".join(filter(None, (progress, info.waits_for, invalid, info.error)))
