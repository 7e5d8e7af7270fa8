"""The program's CPU time for a get from a typed table, divided by that for the same row as bytes.

The value has ten fields. Both kinds of get alternate in each round, one request at a time.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Sequence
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


def cpu_us(table: Table[Any], gets: int) -> float:
    before_s = time.process_time()
    for _ in range(gets):
        table.get("order")
    return (time.process_time() - before_s) / gets * 1e6


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--gets", type=int, default=500, help="of each kind in each round")
    given = parser.parse_args(words)
    types: dict[str, Any] = {name: type(value) for name, value in FIELDS.items()}
    kinds = {"dataclass": make_dataclass("Order", types.items()), "model": pydantic.create_model("Order", **types)}
    with tempfile.TemporaryDirectory() as folder, flotta(Path(folder)) as cluster, Client(cluster.address) as client:
        cluster.resume()
        for name, kind in kinds.items():
            typed, plain = client.table("default", kind), client.table("default")
            typed.put("order", kind(**FIELDS))
            rounds = [(cpu_us(typed, given.gets), cpu_us(plain, given.gets)) for _ in range(given.rounds)]
            ratio, of_plain = spread([ours / base for ours, base in rounds]), spread([base for _, base in rounds])
            print(f"{name}: typed ÷ plain {ratio.text()}; plain {of_plain.text(0)} µs")
