"""`flotta scan`: prints rows in key order, as they arrive."""

from __future__ import annotations

import json
import sys
from typing import Annotated

from flotta_cluster.hashing import DEFAULT_TABLE

from flotta._core.plain_text import shell_key, single_line
from flotta._sync.scans import Scan
from flotta.command_line.commands.rows.key_commands import client_of
from flotta.command_line.commands.rows.keys import Gateway, Json, Table, Timeout
from flotta.command_line.declarations import Option
from flotta.command_line.support import (
    Exit,
    as_json,
    explained,
    fail,
    find,
    gateway_hint,
    key_range,
    token_bytes,
    token_text,
)
from flotta.errors import FlottaError
from flotta.models import Consistency, Entry

Prefix = Annotated[str | None, Option("--prefix", "-p", metavar="KEY", help="Only keys with this prefix.")]
Start = Annotated[str | None, Option("--start", metavar="KEY", help="Start of the range (inclusive).")]
End = Annotated[str | None, Option("--end", metavar="KEY", help="End of the range (exclusive).")]
Limit = Annotated[int | None, Option("--limit", "-n", min=1, metavar="N", help="Maximum number of rows.")]
Offset = Annotated[int, Option("--offset", min=0, metavar="N", help="Number of rows to skip.")]
KeysOnly = Annotated[bool, Option("--keys-only", "-k", help="Print keys without values.")]
Count = Annotated[bool, Option("--count", help="Print only the number of keys.")]
Token = Annotated[
    str,
    Option("--token", metavar="TOKEN", help="Resume a scan from the token it printed."),
]


def scan(
    prefix: Prefix = None,
    start: Start = None,
    end: End = None,
    limit: Limit = None,
    offset: Offset = 0,
    keys_only: KeysOnly = False,
    count: Count = False,
    reverse: Annotated[bool, Option("--reverse", help="Scan in descending key order.")] = False,
    eventual: Annotated[bool, Option("--eventual", help="Read from any replica; may be stale.")] = False,
    token: Token = "",
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "5s",
    json_: Json = False,
) -> None:
    """List or count the rows in a key range.

    Prints one row per line in key order: the key, a tab, and the value. With --json, each line is a JSON object. By
    default it scans the whole table. --timeout applies to each page of rows.

    Examples:
        flotta scan --prefix user: --limit 10
        flotta scan --table orders --count
    """
    check_count(count, keys_only, reverse, offset, token)
    where = find(gateway=gateway)
    consistency = Consistency.EVENTUAL if eventual else Consistency.STRONG
    keys = key_range(prefix, start, end)
    reached = token_bytes(token, "--token")
    with client_of(where, timeout) as client, explained(gateway_hint(where), "the rows were not read; try again"):
        if count:
            number = client.table(table).count(**keys, limit=limit, consistency=consistency)
            print(json.dumps({"count": number}) if json_ else number)
            return
        rows = client.table(table).scan(
            **keys,
            reverse=reverse,
            limit=limit,
            offset=offset,
            keys_only=keys_only,
            consistency=consistency,
            token=reached or None,
        )
        print_rows(rows, reached, keys_only, json_)


def check_count(count: bool, keys_only: bool, reverse: bool, offset: int, token: str) -> None:
    if count and (keys_only or reverse or offset or token):
        fail("--count prints a number", Exit.USAGE, "omit --keys-only, --reverse, --offset and --token")


def print_rows(rows: Scan[bytes], reached: bytes, keys_only: bool, json_: bool) -> None:
    """Print the rows, and how to continue if the scan is interrupted. `reached` is the token at which it starts."""
    since = 0  # rows printed since `reached`
    try:
        for page in rows.pages():
            for entry in page.entries:
                since += 1
                print(_line(entry, keys_only, json_))
            sys.stdout.flush()
            reached = page.token
            since = 0
    except FlottaError as error:
        if reached:
            print(
                f"flotta: the rows printed so far are valid; continue with --token {token_text(reached)}",
                file=sys.stderr,
            )
        raise error
    except KeyboardInterrupt:
        on = f"continue with --token {token_text(reached)}" if reached else "run the command again for all rows"
        if reached and since:
            on = f"{on}, which prints the last {since} row{'s' * (since > 1)} again"
        fail("interrupted", Exit.UNKNOWN, on)
    if reached:
        print(f"flotta: there may be more; continue with --token {token_text(reached)}", file=sys.stderr)


def _line(entry: Entry, keys_only: bool, json_: bool) -> str:
    if not json_:
        key = shell_key(entry.key)
        return key if keys_only else f"{key}\t{single_line(entry.value)}"
    facts = {"version": entry.version, "update_time_ms": entry.update_time_ms, "expire_time_ms": entry.expire_time_ms}
    value = {} if keys_only else as_json("value", entry.value)
    return json.dumps(as_json("key", entry.key) | value | facts)
