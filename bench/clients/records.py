"""The rate of `flotta load --key`, divided by that of loading the same rows as keys and values; and its peak memory.

The records are like those of a public table of flights: 12 columns, three of them the key. Each round loads every
format into an empty table. Memory is that of the command, for the same file and for one four times as long.
"""

from __future__ import annotations

import csv
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

from flotta import Client, key

from bench.commands import command_parser
from bench.harness.stats import spread
from bench.harness.systems import flotta

TABLE = "flights"
KEY_FLAGS = ("--key", "time_hour,carrier,flight")
START = datetime(2013, 1, 1, tzinfo=UTC)
AIRPORTS = ("EWR", "JFK", "LGA", "ORD", "SFO", "ATL", "MIA")


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float
    peak_mib: float


def flights(count: int) -> Iterator[dict[str, Any]]:
    generator = random.Random(1)
    for number in range(count):
        yield {
            "time_hour": (START + timedelta(hours=number // 50)).isoformat(),
            "carrier": generator.choice(("UA", "AA", "B6", "DL")),
            "flight": number % 5_000,
            "dep_time": generator.randrange(2_400),
            "dep_delay": generator.choice((None, *range(-10, 30))),
            "arr_time": generator.randrange(2_400),
            "tailnum": f"N{generator.randrange(4_000)}",
            "origin": generator.choice(AIRPORTS),
            "dest": generator.choice(AIRPORTS),
            "distance": generator.randrange(5_000),
            "fuel_t": round(generator.uniform(1, 90), 4),
            "diverted": generator.random() < 0.01,
        }


def write_files(folder: Path, count: int) -> dict[str, Path]:
    """The same rows in each format. Nothing is kept in memory, which the commands would inherit as their peak."""
    paths = {name: folder / f"{count}.{name}" for name in ("rows", "csv", "jsonl", "json")}
    with (
        paths["rows"].open("w") as rows,
        paths["csv"].open("w", newline="") as table,
        paths["jsonl"].open("w") as lines,
        paths["json"].open("w") as array,
    ):
        writer = csv.writer(table)
        for number, flight in enumerate(flights(count)):
            value = json.dumps(flight, separators=(",", ":"))
            row_key = key(datetime.fromisoformat(flight["time_hour"]), flight["carrier"], flight["flight"])
            rows.write(json.dumps({"key": row_key.decode(), "value": value}) + "\n")
            if number == 0:
                writer.writerow(flight)
            writer.writerow(flight.values())
            lines.write(value + "\n")
            array.write(("," if number else "[") + value)
        array.write("]")
    return paths


def run_load(path: Path, address: str, *flags: str) -> Cost:
    command = [sys.executable, "-m", "flotta", "load", str(path), "--table", TABLE, "--gateway", address, *flags]
    started = time.monotonic()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return Cost(time.monotonic() - started, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


def load_into_empty_table(client: Client, address: str, path: Path, count: int) -> Cost:
    client.create_table(TABLE)
    flags = () if path.suffix == ".rows" else KEY_FLAGS
    cost = run_load(path, address, *flags)
    if (loaded := client.table(TABLE).count()) != count:
        raise RuntimeError(f"{path.name}: the table has {loaded} rows instead of {count}")
    client.drop_table(TABLE)
    return cost


def main(words: Sequence[str]) -> None:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args(words)
    with (
        tempfile.TemporaryDirectory() as folder,
        flotta(Path(folder)) as cluster,
        Client(cluster.address, timeout_ms=60_000) as client,
    ):
        cluster.resume()
        paths = write_files(Path(folder), options.rows)
        costs: dict[str, list[Cost]] = {name: [] for name in paths}
        for _ in range(options.rounds):
            for name, path in paths.items():
                costs[name].append(load_into_empty_table(client, cluster.address, path, options.rows))
        baseline = costs.pop("rows")
        print(f"keys and values: {spread([options.rows / cost.seconds for cost in baseline]).text(0)} rows/s")
        long_paths = write_files(Path(folder), 4 * options.rows)
        for name, measured in costs.items():
            pairs = list(zip(baseline, measured, strict=True))
            rate = spread([base.seconds / cost.seconds for base, cost in pairs])
            cpu_rate = spread([base.cpu_seconds / cost.cpu_seconds for base, cost in pairs])
            long_load = load_into_empty_table(client, cluster.address, long_paths[name], 4 * options.rows)
            memory = f"{measured[0].peak_mib:.0f} MiB, and {long_load.peak_mib:.0f} MiB for four times the rows"
            print(
                f"{name}: rate ÷ keys and values {rate.text()}, by the command's CPU time {cpu_rate.text()}; {memory}"
            )
