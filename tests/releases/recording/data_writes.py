"""Writes the application data of a recording. Each release gets the features that it has."""

from __future__ import annotations

import json
import os
import signal
import threading
from collections.abc import MutableSequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import flotta_embedded
from flotta import Client

from tests.releases.recording.data_processes import RELEASE, TIMEOUT_S

CENTURY_MS = 100 * 365 * 86_400_000
PAGE = 7
TRANSFERS = 16


@dataclass
class Order:
    customer: str
    cents: int


def write_rows(table: Any, generation: int) -> None:
    """Each generation adds rows, and overwrites and deletes some of the earlier ones."""
    random = Random(generation)
    for number in range(0, 40 * generation, generation):
        ttl = {"ttl_ms": CENTURY_MS} if number % 7 == 0 else {}
        table.put(f"row:{number:03}", random.randbytes(random.randrange(40)), **ttl)
    for number in range(generation, 40, 9):
        table.delete(f"row:{number:03}")
    table.put(b"\x00\xff%d" % generation, b"")
    table.put(f"größe:{generation}", bytes(range(256)) * 80, request_id=f"request-{generation}")


def write_orders(orders: Any, generation: int) -> None:
    for number in range(0, 20 * generation, generation):
        order = {"customer": ("ann", "bob", "cem")[(number + generation) % 3], "cents": number * 37 % 101}
        orders.put(f"order:{number:03}", json.dumps(order))
    orders.delete(f"order:{generation:03}")


def create_tables(client: Client) -> None:
    client.create_table("orders", shards=2)
    client.create_table("accounts", shards=2 if RELEASE >= (0, 4) else 1)
    client.create_table("secrets", shards=1, tags=True)
    client.table("secrets").put("password", "swordfish")
    write_orders(client.table("orders"), 1)
    if RELEASE >= (0, 6):
        client.table("orders", Order).create_index("by_customer", ["customer", "cents"])


def save_positions(client: Client) -> dict[str, Any]:
    """Tokens and cursors that an application keeps. Each continues after the first `PAGE` rows."""
    saved = {"page_token": next(iter(client.scan(page_size=PAGE).pages())).token.hex()}
    if RELEASE >= (0, 3):
        with client.lock("report") as lock:
            saved["fencing_token"] = lock.token
    if RELEASE >= (0, 6):
        index = client.table("orders").index("by_customer")
        saved["index"] = [entry.key.decode() for entry in index.scan()]
        saved["index_token"] = next(iter(index.scan(page_size=PAGE).pages())).token.hex()
    if RELEASE >= (0, 9):
        saved["cursor"] = client.scan().page(PAGE).next
        saved["index_cursor"] = index.scan().page(PAGE).next
    return saved


def save_watch(table: Any) -> dict[str, str]:
    """The token of a watch that has yet to deliver one change."""
    with table.watch("watched") as changes:
        token = changes.token
    table.put("watched", "missed")
    return {"watch_token": token.hex()}


def enqueue_jobs(client: Client) -> dict[str, Any]:
    queue = client.queue("mail", int)
    queue.put_many(range(10))
    with queue.consume() as consumer:
        finished = consumer.take(3)
        for job in finished:
            job.ack()
    queue.put(10, delay_ms=5_000)
    saved: dict[str, Any] = {"jobs": sorted(set(range(11)) - {job.value for job in finished})}
    if RELEASE >= (0, 7):
        queue.put_many([11, 12], group="ann")
        saved["jobs"] += [11, 12]
        client.queue("reports", int).schedule("yearly", "0 0 1 1 *", 1)
        saved["schedules"] = ["yearly"]
    return saved


def work_until_killed(gateway: str, acknowledged: MutableSequence[int]) -> None:
    """Holds a job, and keeps `TRANSFERS` transactions in flight, whose commits it counts."""
    client = Client(gateway, timeout_ms=TIMEOUT_S * 1000)

    def transfer(number: int, txn: Any) -> None:
        txn.put(f"debit:{number}", str(acknowledged[number] + 1))
        txn.put(f"credit:{number}", str(acknowledged[number] + 1))

    def keep_transferring(number: int) -> None:
        while True:
            client.table("accounts").transact(partial(transfer, number))
            acknowledged[number] += 1

    if RELEASE >= (0, 6):
        consumer = client.queue("mail", int).consume(lease_ms=5_000).__enter__()
        (_job,) = consumer.take(1)
    for number in range(TRANSFERS):
        threading.Thread(target=keep_transferring, args=(number,)).start()
    signal.pause()


def open_members(folder: Path, base_port: int) -> list[Any]:
    """The three members of an embedded database. Each waits for the others, so they start together."""
    registry = flotta_embedded.Registry()

    @registry.command("sell")
    def sell(txn: Any, article: bytes) -> int:
        sold = int(txn.table("sold").get(article) or 0) + 1
        txn.table("sold").put(article, b"%d" % sold)
        return sold

    @registry.command("remove")
    def remove(txn: Any, key: bytes) -> None:
        txn.delete(key)

    peers = {name: f"127.0.0.1:{base_port + number}" for number, name in enumerate("abc")}

    def open_member(name: str) -> Any:
        return flotta_embedded.Database(folder / name, node=name, peers=peers, registry=registry)

    with ThreadPoolExecutor(len(peers)) as pool:
        return list(pool.map(open_member, peers))


def embedded_rows(database: Any) -> dict[str, list[list[str]]]:
    with database.read("linearizable") as view:
        tables = {"default": view, "sold": view.table("sold")}
        return {name: [[key.hex(), value.hex()] for key, value in table.scan()] for name, table in tables.items()}


def write_embedded_and_die(folder: Path, base_port: int, rows: Path) -> None:
    """The first generation is flushed by a clean stop. The second is only in the logs."""
    for generation in (1, 2):
        members = open_members(folder, base_port)
        members[0].keep_history()
        for number in range(0, 30 * generation, generation):
            members[number % 3].put(b"row:%03d" % number, Random(number + generation).randbytes(number))
            members[0].command("sell", b"tea:%d" % (number % 4))
        members[1].command("remove", b"row:%03d" % generation)
        if generation == 1:
            for member in members:
                member.close()
    rows.write_text(json.dumps(embedded_rows(members[0])))
    os.kill(os.getpid(), signal.SIGKILL)
