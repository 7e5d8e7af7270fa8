"""The index of the benchmarks' commands. A command's module is imported only when the command runs."""

from __future__ import annotations

import argparse
import importlib
from collections.abc import Sequence
from typing import NamedTuple

PROGRAM = "python -m bench"


class Command(NamedTuple):
    module: str  # has `main(words)`, which returns the exit code, or None for 0
    summary: str


COMMANDS = {
    "run": Command("bench.suite", "the suite, compared with PostgreSQL, etcd, MongoDB and Redis (make bench)"),
    "counts": Command("bench.counts.run", "instructions, system calls and wake-ups per operation (make counts)"),
    "soak": Command("bench.soak.run", "speed and memory of a loaded cluster, minute by minute (make soak)"),
    "load-tools": Command(
        "bench.load_tools.run", "KvDB's load tests with k6, ghz and vegeta (make k6-gateway-bench, …)"
    ),
    "publish": Command("bench.reporting.publish", "write the newest results to the manual and the README"),
    "typed-values": Command("bench.clients.typed_values", "CPU time of typed and plain gets and updates"),
    "quiet-table": Command("bench.cluster.quiet_table", "the latency of a quiet table beside a saturated one"),
    "scale-out": Command("bench.cluster.scale_out", "puts with 3, 6 and 9 nodes that each have a fixed CPU quota"),
}


def command_parser(module: str, description: str | None) -> argparse.ArgumentParser:
    """The argument parser for the command that `module` implements."""
    (name,) = (name for name, command in COMMANDS.items() if command.module == module)
    return argparse.ArgumentParser(
        f"{PROGRAM} {name}", description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )


def main(words: Sequence[str]) -> int:
    index = "\n".join(f"  {name:<17}{command.summary}" for name, command in COMMANDS.items())
    parser = argparse.ArgumentParser(
        PROGRAM,
        usage="%(prog)s COMMAND [ARGUMENT ...]",
        description=f"Flotta's benchmarks. `{PROGRAM} COMMAND --help` describes one.\n\ncommands:\n{index}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("command", metavar="COMMAND", choices=COMMANDS, help=argparse.SUPPRESS)
    name = parser.parse_args(words[:1] or ["--help"]).command
    return importlib.import_module(COMMANDS[name].module).main(words[1:]) or 0
