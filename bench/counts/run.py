"""Counts instructions, system calls and wake-ups per operation, for the SDK, the gateway and the three nodes together.

    python -m bench counts                                   all cases, compared with the stored counts
    python -m bench counts --cases get,put --save old.json
    python -m bench counts --cases get,put --against old.json --profile build/profiles
    python -m bench counts --check                           fail if a count has risen by 10%
    python -m bench counts --save                            replace the stored counts

Needs Linux, valgrind and a C compiler. bench/README.md describes the cases and the method.
"""

from __future__ import annotations

import argparse
import json
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from bench import ROOT
from bench.commands import command_parser
from bench.counts import lockstep, stored
from bench.counts.cases import CASES
from bench.counts.profiles import OwnCosts

ROLES = {"sdk": ["sdk"], "gateway": ["gateway"], "nodes": ["node-1", "node-2", "node-3"]}
NOT_COMPARABLE = 3  # the exit code
TIMEOUT_S = 1_800
VARIABLES = {
    "PYTHONHASHSEED": "0",
    "UV_USE_IO_URING": "0",
    # Callgrind counts `rep movsb` once for each byte, which would make a copy look far more expensive than it is.
    "GLIBC_TUNABLES": ":".join(f"glibc.cpu.x86_rep_{name}_threshold={1 << 30}" for name in ("movsb", "stosb")),
    "FLOTTA_STORAGE_MEMORY_BYTES": "1GiB",  # the default depends on the machine
}


def run_cases(names: Sequence[str], folder: Path) -> None:
    own = {"LD_PRELOAD": str(lockstep.build(folder)), "KVDB_INTERNAL_GRPC_TOKEN": secrets.token_hex(24)}
    command = [
        *("valgrind", "--quiet", "--tool=callgrind", "--vgdb=no", "--instr-atstart=no", "--collect-systime=yes"),
        f"--callgrind-out-file={folder}/dump.%p",
        *(sys.executable, "-m", "bench.counts.cluster", str(folder), *names),
    ]
    variables = {"PATH": os.environ["PATH"], **VARIABLES, **own}
    with (folder / "log").open("w") as log:
        try:
            subprocess.run(
                command, cwd=ROOT, env=variables, stdin=subprocess.DEVNULL, stderr=log, timeout=TIMEOUT_S, check=True
            )
        except subprocess.SubprocessError as error:
            raise SystemExit(f"{(folder / 'log').read_text()[-6_000:]}\nerror: {error}") from error


def counts_of(name: str, folder: Path, profiles: Path | None) -> dict[str, dict[str, float]]:
    operations, counts = CASES[name].calls * CASES[name].callers, {}
    tallies = json.loads((folder / f"{name}.json").read_text())
    for role, processes in ROLES.items():
        costs = OwnCosts()
        for process in processes:
            with (path := folder / f"{name}.{process}.callgrind").open() as lines:
                costs.add(lines)
            if profiles:
                shutil.copy(path, profiles)
        if profiles:
            (profiles / f"{name}.{role}.txt").write_text(costs.summary(operations))
        replaced, wakeups = map(sum, zip(*(tallies[process] for process in processes), strict=True))
        counts[role] = {
            "instructions": round(costs.instructions.total() / operations),
            "system calls": round((costs.system_calls.total() + replaced) / operations, 3),
            "wake-ups": round(wakeups / operations, 3),
        }
    return counts


def arguments(words: Sequence[str]) -> argparse.Namespace:
    parser = command_parser(__name__, __doc__)
    parser.add_argument("--cases", default=",".join(CASES), help=f"with commas between them: {', '.join(CASES)}")
    parser.add_argument("--against", type=Path, metavar="FILE", help="compare with these counts, not the stored ones")
    parser.add_argument("--check", action="store_true", help="exit with 1 on a rise, and with 3 if the setups differ")
    parser.add_argument("--save", type=Path, nargs="?", const=stored.PATH, metavar="FILE", help="write the counts")
    parser.add_argument("--profile", type=Path, metavar="DIR", help="keep callgrind's files, and summaries, here")
    given = parser.parse_args(words)
    if unknown := set(given.cases.split(",")) - set(CASES):
        parser.error(f"--cases: unknown case {', '.join(sorted(unknown))}; choose from {', '.join(CASES)}")
    given.cases = [name for name in CASES if name in given.cases.split(",")]
    if given.save == stored.PATH and given.cases != list(CASES):
        parser.error("--save: the stored counts need all cases; name another file")
    if given.against and not given.against.is_file():
        parser.error(f"--against: {given.against} is not a file")
    if missing := [tool for tool in ("valgrind", "cc") if not shutil.which(tool)]:
        parser.error(f"{' and '.join(missing)} not found; on Debian: apt-get install valgrind gcc")
    return given


def main(words: Sequence[str]) -> int:
    given = arguments(words)
    setup = stored.this_setup()
    earlier, mismatch = stored.load(given.against or stored.PATH, setup)
    if mismatch and given.check:
        print(f"not compared: {mismatch}", file=sys.stderr)
        return NOT_COMPARABLE
    for output in filter(None, (given.profile, given.save and given.save.parent)):
        output.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="flotta-counts-") as folder:
        run_cases(given.cases, Path(folder))
        counts = {name: counts_of(name, Path(folder), given.profile) for name in given.cases}
    print(stored.table(counts, earlier).text())
    if mismatch:
        print(f"not compared: {mismatch}")
    if given.save:
        stored.save(given.save, setup, counts)
    errors = stored.rises(counts, earlier) if given.check else []
    for error in errors:
        print(f"error: {error}", file=sys.stderr)
    if given.check:
        print(f"{len(counts)} cases checked, {len(errors)} errors")
    return 1 if errors else 0
