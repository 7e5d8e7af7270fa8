"""The program's CPU time for a get and an update in a typed table, divided by that for the same row as bytes.

The value has ten fields. Typed and plain calls alternate in each round, one request at a time.
"""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import make_dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pydantic
from flotta import Client, Table

from bench.commands import command_parser
from bench.harness.stats import spread
from bench.harness.systems import flotta

FIELDS: dict[str, Any] = {
    "number": 7,
    "total": 3_000,
    "items": 3,
    "weight": 1.5,
    "paid": True,
    "customer": "Ann",
    "city": "Lisbon",
    "currency": "EUR",
    "note": "leave it at the door",
    "placed": datetime(2027, 1, 31, tzinfo=UTC),
}


def get(table: Table[Any]) -> None:
    table.get("order")


def update(table: Table[Any]) -> None:
    table.update("order", lambda order: order)


def cpu_us(call: Callable[[Table[Any]], None], table: Table[Any], count: int) -> float:
    before_s = time.process_time()
    for _ in range(count):
        call(table)
    return (time.process_time() - before_s) / count * 1e6


def compare(call: Callable[[Table[Any]], None], typed: Table[Any], plain: Table[Any], rounds: int, count: int) -> str:
    times = [(cpu_us(call, typed, count), cpu_us(call, plain, count)) for _ in range(rounds)]
    ratio, of_plain = spread([ours / base for ours, base in times]), spread([base for _, base in times])
    return f"typed ÷ plain {ratio.text()}; plain {of_plain.text(0)} µs"


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--gets", type=int, default=500, help="of each kind in each round")
    parser.add_argument("--updates", type=int, default=50, help="of each kind in each round")
    given = parser.parse_args(words)
    types: dict[str, Any] = {name: type(value) for name, value in FIELDS.items()}
    kinds = {"dataclass": make_dataclass("Order", types.items()), "model": pydantic.create_model("Order", **types)}
    with tempfile.TemporaryDirectory() as folder, flotta(Path(folder)) as cluster, Client(cluster.address) as client:
        cluster.resume()
        for name, kind in kinds.items():
            typed, plain = client.table("default", kind), client.table("default")
            typed.put("order", kind(**FIELDS))
            print(f"{name}, get: {compare(get, typed, plain, given.rounds, given.gets)}")
            print(f"{name}, update: {compare(update, typed, plain, given.rounds, given.updates)}")
            plain.put("order", json.dumps(FIELDS | {"plan": "paid"}, default=str))
            print(f"{name}, update with an unknown field: {compare(update, typed, plain, given.rounds, given.updates)}")
