"""The tables of docs/performance.md and the sentence of the README, as selections from bench/figures.md."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

from bench.reporting.summary import Grid, Look, Row, Sentence, Show
from bench.throughput.request_costs import REQUESTS

CORE, SDK, REQUEST_COSTS, BATCHES = (
    "Comparison with etcd and Redis",
    "SDK and request ids",
    "Request types",
    "Batches",
)
SHARDS, VALUES, NODES = "Shards", "Value sizes", "Storage nodes"
EMBEDDED, LOCKS, IDLE, FAILOVER, STARTUP = "Embedded database", "Namespaces and locks", "Idle", "Fail-over", "Start-up"
WATCHES, MIRRORS = "Watches", "Mirrors"
OVER_LOAD, SCANS, SOAK, SOAK_TTL = (
    "Latency under load",
    "Reads after many deletions",
    "Soak",
    "Soak with expiring keys",
)


# --- formatting -------------------------------------------------------------------------------------------------------


def rounded(value: float) -> str:
    """Rounded to hundreds from 1,000 on, and to tens from 100 on."""
    step = 100 if value >= 1_000 else 10 if value >= 100 else 1
    return f"{math.floor(value / step + 0.5) * step:,}"


def milliseconds(value: float) -> str:
    if value < 0.05:
        return "< 0.1"
    return f"{value:.1f}" if value < 9.95 else rounded(value)


def rate(rows: Sequence[Row]) -> str:
    return rounded(float(rows[0].figure("ops/s")))


def latency(rows: Sequence[Row]) -> str:
    """Median / 99th percentile."""
    return " / ".join(milliseconds(float(rows[0].figure(column))) for column in ("p50 ms", "p99 ms"))


def cpu(rows: Sequence[Row]) -> str:
    return f"{math.floor(float(rows[0].figure('CPU µs/op')) + 0.5):,}"


def latency_unless_failed(rows: Sequence[Row]) -> str:
    """The share of failed requests if there are many, since the latency of the others then says little."""
    failed = rows[0].figure("failed %")
    return f"{float(failed):.0f} % failed" if float(failed) >= 0.5 else latency(rows)


def program_cpu(rows: Sequence[Row]) -> str:
    used = rows[0].figure("program's")
    return f"{float(used):,.0f}"


def text(column: str) -> Show:
    """The cell as it is."""
    return lambda rows: rows[0].figure(column)


def nth_cell(place: int) -> Show:
    """A cell by its place, for tables with an empty header."""
    return lambda rows: rows[0].cells[place]


def span(column: str) -> Show:
    """The min and max of all rows."""

    def show(rows: Sequence[Row]) -> str:
        found = sorted((row.figure(column) for row in rows), key=float)
        return found[0] if found[0] == found[-1] else f"{found[0]}–{found[-1]}"

    return show


def at(number: int, show: Show) -> Show:
    """Format only the row with this number."""
    return lambda rows: show(rows[number : number + 1])


# --- tables -----------------------------------------------------------------------------------------------------------


def matrix(
    section: str, show: Show, rows: Mapping[str, Sequence[tuple[str, ...] | None]]
) -> dict[str, list[Look | None]]:
    """One value from many rows."""
    return {name: [Look(section, key, show) if key else None for key in keys] for name, keys in rows.items()}


def listing(section: str, shows: Sequence[Show], rows: Mapping[str, tuple[str, ...]]) -> dict[str, list[Look | None]]:
    """Several values from each row."""
    return {name: [Look(section, key, show) for show in shows] for name, key in rows.items()}


def _program_rows() -> dict[str, list[tuple[str, ...] | None]]:
    rows: dict[str, list[tuple[str, ...] | None]] = {}
    for label, cell in (("put", "put"), ("get", "read")):
        for tasks in (1, 50, 200):
            rows[f"{label}, {tasks}"] = [(f"{cell} c={tasks}", system) for system in ("flotta", "etcd", "redis")]
        rows[f"{label}, 50 threads"] = [(f"{cell} c=50", "threads"), None, None]
    return rows


def _core_rows() -> dict[str, list[tuple[str, ...] | None]]:
    rows: dict[str, list[tuple[str, ...] | None]] = {}
    for operation in ("put", "get"):
        for clients in (1, 50, 200):
            cell = f"{operation} c={clients} conn={8 if clients > 1 else 1}"
            own = f"{operation} c={clients} conn={clients} redis-benchmark"
            tools = (cell, f"{cell} h2load")
            compared = [(tool, system) for tool in tools for system in ("flotta", "etcd")]
            rows[f"{operation}, {clients}"] = [*compared, (own, "redis")]
    return rows


def _over_load(system: str) -> list[Look]:
    """Latencies at 10, 50, 100 and 125 % of the rate of 200 clients."""
    return [
        Look(OVER_LOAD, (system, f"{operation} */s"), at(place, latency_unless_failed))
        for operation in ("put", "get")
        for place in (0, 2, 5, 7)
    ]


def _of(name: str, *systems: str) -> list[tuple[str, ...] | None]:
    return [(name, system) for system in systems]


PROGRAMS = ("Flotta", "etcd", "Redis")
SERVICES = ("flotta", "etcd", "redis")
OF_NAMESPACES = {"put": "put", "put with a TTL": "put_expiring", "get": "read", "compare-and-swap": "swap"}
OF_SOAKS = {
    "keys/s at the end ÷ in minute 2": "keys/s, around",
    "median get latency at the end ÷ in minute 2": "p50 of a get",
    "keys/s with request ids ÷ without": "keys/s with request ids",
    "time to poll an empty queue at the end ÷ after 1,000 jobs": "time to find the queue empty",
}
TOOLS = ("request, clients", "Flotta, ghz", "etcd, ghz", "Flotta, h2load", "etcd, h2load", "Redis")
COMPARED = {
    "50 threads: pipelined puts ÷ unary puts": ("puts, 50 threads of a Client ÷ with FLOTTA_PIPELINE=0",),
    "50 threads: pipelined gets ÷ unary gets": ("gets, 50 threads of a Client ÷ with FLOTTA_PIPELINE=0",),
    "puts to healthy shards while one of eight has no leader ÷ before": (
        "one of eight shards has no leader: rate of tasks that use the others ÷ before",
    ),
}
BLOCKS: dict[str, Sequence[Grid | Sentence]] = {
    "readme": [
        Sentence(
            "With 50 concurrent requests, one Python program writes {} values per second and reads {}.",
            [Look(SDK, (f"{cell} c=50", "flotta"), rate) for cell in ("put", "read")],
        )
    ],
    "programs": [
        Grid(("request, concurrency", *PROGRAMS), matrix(SDK, rate, _program_rows()), "Requests per second:"),
        Grid(
            ("request, concurrency", *PROGRAMS),
            matrix(SDK, program_cpu, _program_rows()),
            "Client CPU time, µs per request:",
        ),
        Grid(("", "ratio"), listing(SDK, [text("measured")], COMPARED)),
    ],
    "requests": [
        Grid(
            ("client", "rate ÷ plain", "CPU ÷ plain"),
            listing(
                REQUEST_COSTS,
                [text("rate ÷"), text("CPU ÷")],
                {f"{client}: {label}": (client, label) for client, label, _, _, _ in REQUESTS},
            ),
        )
    ],
    "core": [
        Grid(TOOLS, matrix(CORE, rate, _core_rows()), "Requests per second:"),
        Grid(TOOLS, matrix(CORE, latency, _core_rows()), "Latency in ms:"),
        Grid(TOOLS, matrix(CORE, cpu, _core_rows()), "CPU time of all server processes, µs per request:"),
    ],
    "batches": [
        Grid(
            ("request, clients", "keys/s", "latency, ms", "CPU, µs per key"),
            listing(
                BATCHES,
                [rate, latency, cpu],
                {
                    "Flotta, batch of 100 puts, 1": ("put x100 c=1 conn=1 h2load", "flotta"),
                    "Flotta, batch of 100 puts, 16": ("put x100 c=16 conn=8 h2load", "flotta"),
                    "Flotta, batch of 100 puts, 64": ("put x100 c=64 conn=8 h2load", "flotta"),
                    "Flotta, batch of 100 gets, 64": ("get x100 c=64 conn=8 h2load", "flotta"),
                    "etcd, transaction of 100 puts, 64": ("put x100 c=64 conn=8 h2load", "etcd"),
                },
            ),
        )
    ],
    "scans": [
        Grid(
            ("µs", "after 1,000 deletes", "after 1,000,000 deletes"),
            listing(
                SCANS,
                [text("µs after 1,000"), text("µs after 1,000,000")],
                {
                    "scan of 100 keys with empty values": ("a scan of 100 keys before the queue",),
                    "count of 200 keys": ("a count of all 200 keys",),
                    "first key of an empty queue": ("the first job of an empty queue",),
                },
            ),
        )
    ],
    "clusters": [
        Grid(
            ("variant", "Flotta, puts", "Flotta, gets", "etcd, puts", "etcd, gets"),
            {
                label: [
                    Look(section, (f"{operation}{size} c=50 conn=8", system), rate) if system else None
                    for system in systems
                    for operation in ("put", "get")
                ]
                for label, section, size, systems in (
                    ("1 shard", SHARDS, "", ("1 shard", "")),
                    ("64 shards", SHARDS, "", ("64 shards", "")),
                    ("values of 16 bytes", VALUES, " 16 B", ("flotta", "etcd")),
                    ("values of 4 KiB", VALUES, " 4096 B", ("flotta", "etcd")),
                    ("values of 256 KiB", VALUES, " 262144 B", ("flotta", "etcd")),
                )
            },
        ),
        Grid(
            ("storage nodes", "Flotta, puts", "Flotta, gets", "etcd, puts", "etcd, gets"),
            {
                label: [
                    Look(NODES, (f"{operation} c=50 conn=8", system), rate) if system else None
                    for system in systems
                    for operation in ("put", "get")
                ]
                for label, systems in (("1", ("1 nodes", "etcd x 1")), ("3", ("3 nodes", "")), ("5", ("5 nodes", "")))
            },
        ),
    ],
    "embedded": [
        Grid(
            ("concurrent commands", "Flotta, 3 nodes", "etcd", "PySyncObj", "Flotta, 1 node", "SQLite"),
            matrix(
                EMBEDDED,
                rate,
                {
                    "1": [*_of("put c=1", "flotta", "etcd"), None, *_of("put c=1", "one node", "sqlite")],
                    "64": [None, None, None, *_of("put c=64", "one node", "sqlite")],
                    "512": [*_of("put c=512", "flotta", "etcd", "pysyncobj"), None, None],
                    "512, sent by `command_many`": [*_of("put_together c=512", "flotta"), None, None, None, None],
                    "keys read from a snapshot, one by one": [*_of("get c=1", "flotta"), None, None, None, None],
                    "keys read with `multi_get`": [*_of("get x100 c=1", "flotta"), None, None, None, None],
                },
            ),
        )
    ],
    "locks": [
        Grid(
            ("operation, concurrency", *PROGRAMS),
            matrix(
                LOCKS,
                rate,
                {
                    f"{label}, {tasks}": _of(f"{cell} c={tasks}", *SERVICES)
                    for label, cell in OF_NAMESPACES.items()
                    for tasks in (1, 50)
                }
                | {"lock handoff, 16": _of("hand_over c=16", *SERVICES)},
            ),
        ),
        Grid(
            ("while 10,000 clients wait for 100 locks", "memory", "CPU"),
            listing(
                LOCKS, [nth_cell(1), nth_cell(2)], {name: (name,) for name in ("gateway", "node-1", "node-2", "node-3")}
            ),
        ),
        Sentence(
            "Lock handoff latency: {}, {}.",
            [Look(LOCKS, ("from a release to the next client's answer",), nth_cell(place)) for place in (1, 2)],
        ),
    ],
    "watches": [
        Grid(
            ("", "Flotta", "etcd"),
            {
                "delivery latency after the put is acknowledged, ms": [
                    Look(WATCHES, ("lone c=1", system), latency) for system in ("flotta", "etcd")
                ],
                "history replay, changes per second": [
                    Look(WATCHES, ("replay c=50", system), rate) for system in ("flotta", "etcd")
                ],
            },
        ),
        Sentence(
            "50 clients write {} values per second unwatched, and {} while a program watches every change.",
            [Look(WATCHES, ("put c=50 conn=8", system), rate) for system in ("flotta", "watched")],
        ),
        Sentence(
            "A put reached all 10,000 watchers of its key within {} ms (median).",
            [Look(WATCHES, ("10000",), text("median ms"))],
        ),
    ],
    "mirrors": [
        Grid(
            ("", "measured"),
            listing(
                MIRRORS,
                [text("measured")],
                {
                    "replication lag at 2,000 puts per second: median, ms": ("* puts/s: p50 ms behind",),
                    "replication lag: p99, ms": ("* puts/s: p99 ms behind",),
                    "initial copy time ÷ backup plus restore": ("first copy ÷ backup and restoration",),
                    "put latency through the mirror ÷ at the source": ("put through the mirror ÷ at the source",),
                },
            ),
        )
    ],
    "over-load": [
        Grid(
            ("system", *(f"{operation}, {share} %" for operation in ("puts", "gets") for share in (10, 50, 100, 125))),
            {"Flotta": _over_load("flotta"), "etcd": _over_load("etcd")},
        )
    ],
    "idle": [
        Grid(
            ("process", "CPU, % of a core", "memory, MB"),
            listing(
                IDLE,
                [span("CPU %"), span("memory MB")],
                {
                    "storage node, 64 idle shards": ("node-*",),
                    "coordinator": ("coordinator-*",),
                    "gateway": ("gateway",),
                    "admin service": ("admin",),
                },
            ),
        )
    ],
    "fail-over": [
        Grid(
            ("`kill -9` of a storage node under load", "median, s", "max, s"),
            listing(
                FAILOVER,
                [text("p50 s"), text("max s")],
                {"until every shard accepts writes again": ("slowest shard of each killed node",)},
            ),
        ),
        Grid(
            ("startup with a million keys", "s"),
            listing(
                STARTUP,
                [nth_cell(1)],
                {
                    "after a clean stop": ("start after a stop, s",),
                    "after `kill -9` of all processes": ("start after kill -9 of all processes, s",),
                },
            ),
        ),
    ],
    "soak": [
        Grid(
            ("", "without TTLs", "with a TTL of 20 s"),
            {
                label: [Look(section, (f"{goal}*",), text("measured")) for section in (SOAK, SOAK_TTL)]
                for label, goal in OF_SOAKS.items()
            },
        )
    ],
}
