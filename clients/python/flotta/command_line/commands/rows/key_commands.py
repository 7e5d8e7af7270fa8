"""`flotta put`, `flotta get` and `flotta del`."""

from __future__ import annotations

import json
import os
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

from flotta_cluster.hashing import DEFAULT_TABLE

from flotta._async.client import AsyncClient
from flotta._core.plain_text import shown
from flotta._core.plaintext import TrustedAddress
from flotta.command_line.commands.rows.keys import Gateway, IfVersion, Json, Key, Table, Timeout
from flotta.command_line.declarations import Argument, Option
from flotta.command_line.endpoints import Endpoints
from flotta.command_line.output import write_value
from flotta.command_line.support import Exit, as_json, duration_ms, fail, find, run, value_bytes
from flotta.command_line.times import iso_time
from flotta.models import Consistency, Entry

if TYPE_CHECKING:
    from flotta._sync.client import Client

C = TypeVar("C", bound="AsyncClient | Client")
NO_KEY_HINT = "`flotta scan --keys-only --prefix PREFIX` lists the keys with a prefix"


def put(
    key: Key,
    value: Annotated[
        str | None, Argument(metavar="[VALUE]", help="The value. Default: read from --file or stdin.")
    ] = None,
    *,
    file: Annotated[
        Path | None, Option("--file", "-f", metavar="PATH", help="Read the value from a file; - is stdin.")
    ] = None,
    ttl: Annotated[str | None, Option("--ttl", metavar="TIME", help="Time to live, e.g. 90s, 15m or 7d.")] = None,
    expire_at: Annotated[
        str | None, Option("--expire-at", metavar="TIME", help="Expiry time, e.g. '2031-12-24 09:30' (local time).")
    ] = None,
    keep_expiry: Annotated[bool, Option("--keep-expiry", help="Keep the expiry time of an existing key.")] = False,
    persist: Annotated[bool, Option("--persist", help="Never expire, even if the table has a default TTL.")] = False,
    if_version: IfVersion = None,
    if_absent: Annotated[bool, Option("--if-absent", help="Only if the key does not exist.")] = False,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "5s",
    json_: Json = False,
) -> None:
    """Store a value under a key.

    Prints the new version of the key. If the key or value starts with a dash, put the options first, then `--`, then
    the key and value.

    Examples:
        flotta put greeting hello
        flotta put session:7 active --ttl 15m --if-absent
        flotta put -- balance -5
    """
    if if_version is not None and if_absent:
        fail("--if-version and --if-absent are mutually exclusive", Exit.USAGE, "use one of them")
    if (ttl is not None) + (expire_at is not None) + keep_expiry + persist > 1:
        fail("--ttl, --expire-at, --keep-expiry and --persist are mutually exclusive", Exit.USAGE, "use one of them")
    where = find(gateway=gateway)
    name = os.fsencode(key)
    data = value_bytes(value, file)
    ttl_ms = None if ttl is None else duration_ms(ttl, "--ttl")
    moment = None if expire_at is None else _expiry_time(expire_at)

    async def work() -> int:
        async with _connected(AsyncClient, where, timeout) as client:
            return await client.table(table).put(
                name,
                data,
                ttl_ms=ttl_ms,
                expire_at=moment,
                keep_expiry=keep_expiry,
                persist=persist,
                if_version=if_version,
                if_absent=if_absent,
            )

    version = run(work(), where)
    print(json.dumps(as_json("key", name) | {"version": version}) if json_ else f"version {version}")


def _expiry_time(text: str) -> datetime:
    hint = "for example: '2031-12-24 09:30' or '2031-12-24T08:30:00Z'; for a duration, use --ttl"
    return datetime.fromisoformat(iso_time(text, "--expire-at", datetime.now(UTC), hint))


def get(
    key: Key,
    *,
    raw: Annotated[bool, Option("--raw", help="Write the raw bytes, without a newline.")] = False,
    eventual: Annotated[bool, Option("--eventual", help="Read from any replica; may be stale.")] = False,
    head: Annotated[bool, Option("--head", help="Print the version and timestamps, not the value.")] = False,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "5s",
    json_: Json = False,
) -> None:
    """Print the value of a key.

    Exits with code 1 if the key does not exist.

    Examples:
        flotta get greeting
        flotta get logo --raw > logo.png
    """
    if raw and (json_ or head):
        fail("--raw prints only the value", Exit.USAGE, "omit --json and --head")
    where = find(gateway=gateway)
    name = os.fsencode(key)
    consistency = Consistency.EVENTUAL if eventual else Consistency.STRONG

    async def work() -> Entry | None:
        async with _connected(AsyncClient, where, timeout) as client:
            return await client.table(table).get(name, consistency=consistency, head_only=head)

    entry = run(work(), where, unknown_hint="the value was not read; try again")
    if entry is None:
        fail(f"there is no key '{shown(name)}'", Exit.NOT_FOUND, NO_KEY_HINT)
    if raw:
        sys.stdout.buffer.write(entry.value)
        sys.stdout.buffer.flush()
    elif json_ or head:
        _print_entry(entry, json_, head)
    else:
        write_value(entry.value)


def delete(
    key: Key,
    *,
    if_version: IfVersion = None,
    table: Table = DEFAULT_TABLE,
    gateway: Gateway = None,
    timeout: Timeout = "5s",
    json_: Json = False,
) -> None:
    """Delete a key.

    Exits with code 1 if the key does not exist.

    Examples:
        flotta del greeting
        flotta del order:7 --table orders --if-version 12
    """
    where = find(gateway=gateway)
    name = os.fsencode(key)

    async def work() -> int | None:
        async with _connected(AsyncClient, where, timeout) as client:
            return await client.table(table).delete(name, if_version=if_version)

    version = run(work(), where)
    if version is None:
        fail(f"there is no key '{shown(name)}'", Exit.NOT_FOUND, NO_KEY_HINT)
    print(json.dumps(as_json("key", name) | {"deleted": True, "version": version}) if json_ else "deleted")


def client_of(where: Endpoints, timeout: str) -> Client:
    from flotta._sync.client import Client

    return _connected(Client, where, timeout)


def _connected(kind: type[C], where: Endpoints, timeout: str) -> C:
    first, *more = where.gateway  # `where.token` has checked them
    return kind(
        TrustedAddress(first), *more, timeout_ms=duration_ms(timeout, "--timeout"), tls=where.tls, token=where.token
    )


def _print_entry(entry: Entry, json_: bool, head: bool) -> None:
    facts = {
        "version": entry.version,
        "create_time_ms": entry.create_time_ms,
        "update_time_ms": entry.update_time_ms,
        "expire_time_ms": entry.expire_time_ms,
    }
    if json_:
        value = {} if head else as_json("value", entry.value)
        print(json.dumps(as_json("key", entry.key) | value | facts))
    else:
        for name, number in facts.items():
            print(f"{name:<15} {number}")
