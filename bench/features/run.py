"""The part `features`: the CPU time and wall time of each feature, compared with a peer.

Each group gets new servers at each scale, and each of its systems has its own program. The systems take turns case by
case, and every other round has them in reverse order. A case or a group that fails loses only its own rows.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import tempfile
import time
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import NamedTuple

from bench.features.cases import Cases
from bench.features.costs import SETTLE_S_MAX, Cost
from bench.features.groups import CASES, GROUPS
from bench.features.inputs import Inputs, draw
from bench.features.report import Sample, result_of
from bench.features.servers import Kind, Server, serving
from bench.harness.checkouts import OTHER, OURS, python_of
from bench.harness.machine import children_cpu_s, family, machine_busy_s
from bench.harness.programs import Program
from bench.reporting.records import Result

PROGRAM = "bench.features.program"
ROUNDS = 1
SMOKE_FACTOR = 0.01
OPTIONS = ("cases", "scales", "seed")


class System(NamedTuple):
    """A class of cases, and the checkout that runs it. None stands for this one."""

    name_in_group: str
    cases: type[Cases]
    checkout: Path | None = None


@dataclass
class Outcome:
    samples: list[Sample] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    errors_of_other: list[str] = field(default_factory=list)  # an earlier release lacks some features


def add_arguments(parser: ArgumentParser) -> None:
    options = parser.add_argument_group("features only")
    options.add_argument(
        "--cases",
        type=select_cases,
        default=CASES,
        help=f"groups, or cases such as rows.scan, with commas between them: {', '.join(GROUPS)}",
    )
    options.add_argument(
        "--scales", type=parse_scales, default=[1, 10], help="multiples of the usual sizes; default: 1,10"
    )
    options.add_argument("--seed", type=int, default=0, help="draws other sizes, values and shard counts, unless 0")


def select_cases(text: str) -> list[str]:
    wanted = text.split(",")
    for name in wanted:
        if name not in GROUPS and name not in CASES:
            group = name.partition(".")[0]
            choices = [case for case in CASES if case.startswith(f"{group}.")] or GROUPS
            raise ArgumentTypeError(f"unknown case {name!r}; choose from {', '.join(choices)}")
    return [case for case in CASES if case in wanted or case.partition(".")[0] in wanted]


def parse_scales(text: str) -> list[int]:
    words = text.split(",")
    if not all(word.isdecimal() and int(word) > 0 for word in words):
        raise ArgumentTypeError(f"{text!r} is not a list of whole numbers from 1 on, such as 1,10")
    return sorted({int(word) for word in words})


def run(given: Namespace, folder: Path) -> Result:
    inputs = draw(given.seed).scaled(SMOKE_FACTOR if given.smoke else 1)
    outcome = Outcome()
    for scale in given.scales[:1] if given.smoke else given.scales:
        for group in GROUPS:
            names = [case.partition(".")[2] for case in given.cases if case.startswith(f"{group}.")]
            if not names:
                continue
            try:
                with tempfile.TemporaryDirectory(dir=folder) as own_folder:
                    GroupRun(given, group, scale, inputs.scaled(scale), outcome).run(names, Path(own_folder))
            except (Exception, SystemExit) as failure:
                if isinstance(failure, SystemExit) and not isinstance(failure.code, str):  # SIGTERM
                    raise
                outcome.errors.append(f"group {group} failed at scale {scale}: {failure}")
    return result_of(outcome.samples, inputs, outcome.errors, outcome.errors_of_other)


@dataclass
class GroupRun:
    """One group at one scale."""

    given: Namespace
    group: str
    scale: int
    inputs: Inputs
    outcome: Outcome

    def run(self, names: Sequence[str], folder: Path) -> None:
        systems = self._systems(names)
        first = len(self.outcome.samples)
        busy_s, stolen_s = machine_busy_s()
        own_s = children_cpu_s()
        began_s = time.monotonic()
        with self._programs(systems, folder) as programs:
            for number in range(self.given.feature_rounds):
                order = [*systems] if number % 2 == 0 else [*reversed(systems)]
                for name in names:
                    for label in order:
                        if name in systems[label].cases.names():
                            self._measure(programs[label], label, name, number)
        elapsed_s = time.monotonic() - began_s
        busy_after_s, stolen_after_s = machine_busy_s()
        # A single case is too short for the ticks of the machine's counters.
        for sample in self.outcome.samples[first:]:
            sample.foreign_cores = max(0.0, busy_after_s - busy_s - (children_cpu_s() - own_s)) / elapsed_s
            sample.stolen_cores = (stolen_after_s - stolen_s) / elapsed_s
        print(f"  {self.group} at scale {self.scale} took {elapsed_s:.0f} s", file=sys.stderr, flush=True)

    def _systems(self, names: Sequence[str]) -> dict[str, System]:
        """By their labels in the tables."""
        classes = GROUPS[self.group]
        systems = {name: System(name, cases) for name, cases in classes.items() if set(names) & set(cases.names())}
        if self.given.against is not None:
            systems[OTHER] = System(OURS, classes[OURS], self.given.against)
        return systems

    @contextlib.contextmanager
    def _programs(self, systems: Mapping[str, System], folder: Path) -> Iterator[dict[str, Program]]:
        with contextlib.ExitStack() as stack:
            servers: dict[tuple[Kind, Path | None], Server] = {}
            programs = {}
            for number, (label, system) in enumerate(systems.items()):
                python = python_of(system.checkout)
                key = (system.cases.kind, system.checkout)
                if key not in servers:
                    server = serving(system.cases.kind, folder / f"server-{number}", python, self.inputs.many_shards)
                    servers[key] = stack.enter_context(server)
                own_folder = folder / f"program-{number}"
                own_folder.mkdir()
                arguments = {
                    "inputs": asdict(self.inputs),
                    "server": asdict(servers[key]),
                    "folder": str(own_folder),
                    "settle_s_max": 0 if self.given.smoke else SETTLE_S_MAX,
                }
                name = f"{self.group}/{system.name_in_group}"
                programs[label] = Program(folder / f"program-{number}.log", PROGRAM, name, arguments, {}, python)
                stack.callback(_kill_with_commands, programs[label])
            for program in programs.values():
                program.answer()
            yield programs
            for program in programs.values():
                program.ask("close")

    def _measure(self, program: Program, label: str, name: str, number: int) -> None:
        case = f"{self.group}.{name}"
        answer = program.ask("measure", name=name)
        if "error" in answer:
            errors = self.outcome.errors_of_other if label == OTHER else self.outcome.errors
            errors.append(f"{case} failed on {label} at scale {self.scale}: {answer['error']}")
            progress = errors[-1]
        else:
            cost = Cost(**answer)
            self.outcome.samples.append(Sample(case, label, self.scale, number, cost))
            times = f"CPU {cost.client_s:.3f} + {cost.server_s:.3f} s, wall {cost.wall_s:.3f} s"
            progress = f"{case:<32} {label:<12} {times}, {cost.count:,} {cost.unit}"
        print(f"  round {number + 1} {progress}", file=sys.stderr, flush=True)


def _kill_with_commands(program: Program) -> None:
    """After an interruption, its commands and workers would otherwise keep running."""
    descendants = family(program.pid)[1:]
    program.kill()
    for pid in descendants:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
