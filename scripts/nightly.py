"""Runs the long tests of `make nightly` one after another, and ends with one table. See docs/contributing/nightly.md.

Each part is a shell command with a deadline and a log file. A part that fails does not stop the others, and no process
outlives its part. To add a part, add a line to `list_parts`.
"""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
# Relative to ROOT, so that the commands in the table also work in another checkout.
PYTHON = ".venv/bin/python"
OUTPUT = Path("build/nightly")
OTHER_RELEASE = OUTPUT / "other-release"
FUZZ_CORPUS = Path("native/fuzz/corpus")
STORED_COUNTS = "bench/counts/stored.json"
COUNTS_NOT_COMPARABLE = 3  # an exit code of `python -m bench counts`

WORLDS = sorted(path.parent.name for path in ROOT.glob("tests/simulation/worlds/*/world.py"))
# The parts that share a job of the GitHub workflow, which may run for six hours. Any other part gets its own job.
SHARED_JOBS = (
    "sim",
    "planted",
    "fuzz platforms frameworks counts production",
    "bank growth limits network mixed soak",
    "indexes public queues groups marked alerts",
    "bookings models rewrite applications bursts",
)
SIZES = ("seeds", "planted", "minutes", "races", "fuzz_seconds")
FULL_CAMPAIGN_SEEDS = 200
STOP_GRACE_S = 10
POLL_S = 0.05
PR_SET_CHILD_SUBREAPER = 36
# Make passes its variables on, both in MAKEFLAGS and by name, and ONLY means something else to `make test-frameworks`.
# PYTEST_ADDOPTS could leave out tests.
NOT_INHERITED = ("MAKEFLAGS", "MFLAGS", "MAKELEVEL", "MAKEOVERRIDES", "ONLY", "PYTEST_ADDOPTS")


@dataclass(frozen=True, slots=True)
class Part:
    name: str
    command: str
    deadline_minutes: float  # catches hangs, so it is generous
    measured: str  # a regular expression; the table shows its matches in the log


@dataclass(frozen=True, slots=True)
class Row:
    part: str
    result: str
    time: str = ""
    details: Sequence[str] = ()


def list_parts(options: argparse.Namespace) -> list[Part]:
    seeds = options.seeds
    minutes = options.minutes
    base = options.base
    bugs = options.planted
    flags = {name: f" --world {name}" for name in WORLDS}
    sim = f"{PYTHON} tests/simulation/run.py --base {base} --seeds {seeds}"
    if seeds < FULL_CAMPAIGN_SEEDS:  # too few to demand every rare event
        sim += " --no-corpus --allow-vacuous"
    campaign = r"^\d+ seeds, .*|^\d+ of \d+ required events.*"
    plant = f"{PYTHON} tests/simulation/run.py --planted --no-corpus --base {base} --sample {bugs}"
    scenarios = f"SIM_BASE={base} SIM_EMBEDDED_SEEDS={seeds} {PYTHON} -m pytest -q -n auto --max-worker-restart 0"
    scenarios += " tests/simulation/test_embedded_failover.py tests/simulation/test_embedded_transfers.py"
    scenarios += " tests/simulation/test_embedded_members.py"
    fuzz_minutes = len(list(FUZZ_CORPUS.glob("*/"))) * options.fuzz_seconds / 60
    fuzz = f"FUZZ_KEEP=0 scripts/fuzz.sh {options.fuzz_seconds}"
    # In pytest's default directory, the next part would delete the logs and data of a failed cluster.
    keep_files = "PYTEST_ADDOPTS=--basetemp=build/nightly"
    bank = f"{keep_files}-bank BANK_SEED={base} make bank-cross-shard MINUTES={minutes}"
    indexes = f"{keep_files}-indexes INDEXES_SEED={base} make indexes-test MINUTES={minutes}"
    bookings = f"{keep_files}-bookings BOOKINGS_SEED={base} make bookings-test RACES={options.races}"
    rewrite = f"{keep_files}-rewrite {PYTHON} -m pytest -q -s tests/campaigns/indexes/test_rewrite_under_faults.py"
    public_data = f"{keep_files}-public-data PUBLIC_DATA_SEED={base} {PYTHON} -m pytest -q -s"
    public_data += " tests/campaigns/indexes/test_public_data.py"
    models = f"{keep_files}-models {PYTHON} -m pytest -q -s tests/campaigns/indexes/test_changing_models.py"
    queues = f"{keep_files}-queues QUEUES_SEED={base} make queues-test"
    groups = f"{keep_files}-groups QUEUES_SEED={base} QUEUES_BATCH=100 QUEUES_GROUP_JOBS={options.races} {PYTHON}"
    groups += " -m pytest -q -s tests/campaigns/queues/test_queues_under_faults.py -k groups_keep"
    frameworks = f"make test-frameworks SEEDS={seeds} SIM_BASE={base}"
    other = f"OTHER={shlex.quote(str(options.other or OTHER_RELEASE))}"
    build_other = "" if options.other else f"{PYTHON} scripts/nightly.py --build-other-release && "
    production = f"{build_other}make production-test {other} ARGS=--victim=db{base % 3 + 1}"
    mixed = f"{build_other}make mixed-releases {other}"
    endurance = f"{build_other}{keep_files}-endurance make endurance {other} MINUTES={minutes} SEED={base}"
    # `make soak` would replace the installed native module and the benchmark's record.
    soak = f"{PYTHON} -m bench soak --minutes {minutes} --results {OUTPUT}/soak"
    counts = f"{PYTHON} scripts/nightly.py --check-counts"
    return [
        *(Part(f"sim-{name}", sim + flag, 20 + seeds, campaign) for name, flag in flags.items()),
        Part("sim-scenarios", scenarios, 20 + seeds, r"^\d+ passed"),
        *(Part(f"planted-{name}", plant + flag, 60 + 30 * bugs, r"^\d+ of .* found") for name, flag in flags.items()),
        Part("marked", "scripts/setup_bench.sh --page && make test-python MARKER=nightly", 60, r"\d+ passed"),
        Part("fuzz", fuzz, 60 + 2 * fuzz_minutes, r"^\S+: \d+ runs"),
        Part("bank-cross-shard", bank, 15 + minutes, r"\d+ requests in serial order"),
        Part("growth", f"{keep_files}-growth make growth", 35, r"[\d,]+ rows, \d+ transfers, .* restores"),
        Part("indexes", indexes, 15 + 2 * minutes, r"equal to SQLite: .*|\d+ failovers"),
        Part("bookings", bookings, 25 + options.races / 500, r"\d+ races, each .*|\d+ clients for one room.*"),
        Part("models", models, 35, r"\d+ requests, none failed.*"),
        Part("rewrite", rewrite, 35, r"^rewrite of .*"),
        Part("public-data", public_data, 60, r"^flights-.* equal SQLite's|^\d+ passed"),
        Part("queues", queues, 35, r"\d+ jobs took effect once.*|a job of ten leases ran once"),
        Part("groups", groups, 35 + options.races / 1000, r"\d+ jobs in \d+ groups .*"),
        Part("platforms", "make check-platforms", 45, r"no issues found in \d+ source files"),
        Part("limits", "make limits", 90, r"^\d+ limits hold.*"),
        Part("network", "make network-test", 45, r"^\d+ faults, .*"),
        Part("production", production, 120, r"^\d+ payments .*"),
        Part("alerts", "make alerts-test", 60, r"^\d+ of \d+ scenarios passed"),
        Part("dist", "make dist test-dist ARCH=x86_64 && make test-dist ARCH=aarch64", 90, r"^Flotta .*|^\d+ passed"),
        Part("frameworks", frameworks, 120 + seeds, r"^.+: \d+ passed(?=, \d+ failed, .* left out$)"),
        Part("applications", "make applications-test", 60, r"^\w+ passed: .*"),
        Part("mixed-releases", mixed, 60, r"^other release: .*|^a live copy has all \d+ rows"),
        Part("mixed-full-disk", f"{build_other}make mixed-full-disk {other}", 45, r"^coordinator of .*: passed"),
        Part("endurance", endurance, 60 + 2 * minutes, r"^all invariants hold: .*"),
        Part("counts", counts, 90, r"^compared with .*|^\d+ cases checked.*|^error: .* rose .*"),
        Part("soak", soak, 15 + 2 * minutes, r"\d+ calls, \d+ failed|\d+ keys read back"),
        Part("bursts", "make bursts", 60, r"^All rules hold"),  # last, because it installs an optimised build
    ]


def select_parts(parts: Sequence[Part], only: str) -> list[Part]:
    """`only` lists parts, or their first words: `sim` selects every `sim-*`. An empty list selects all."""
    names = only.replace(",", " ").split()
    selected: set[Part] = set()
    for name in names:
        matches = {part for part in parts if name in (part.name, part.name.partition("-")[0])}
        if not matches:
            raise ValueError(f"unknown part {name!r}; the parts are {', '.join(part.name for part in parts)}")
        selected |= matches
    return [part for part in parts if part in selected or not names]


def list_jobs(parts: Sequence[Part]) -> list[str]:
    """The value of ONLY for each job of the GitHub workflow."""
    shared = select_parts(parts, " ".join(SHARED_JOBS))
    others = [part.name for part in parts if part not in shared]
    return [*SHARED_JOBS, *others]


def git(*arguments: str | Path) -> str:
    return subprocess.check_output(["git", *arguments], text=True).strip()


def list_commits(*filters: str) -> list[str]:
    """Newest first. Empty without the full history: in a shallow clone, the oldest one appears to change every file."""
    has_history = Path(".git").exists() and git("rev-parse", "--is-shallow-repository") == "false"
    return git("log", "--format=%h", *filters).split() if has_history else []


def build_commit(commit: str, folder: Path, kind: str = "quick") -> None:
    """Builds in a clone: a worktree would stay registered after `make clean`."""
    if not (folder / ".git").exists():
        git("clone", "--quiet", "--shared", "--no-checkout", ".", folder)
    git("-C", folder, "--git-dir=.git", "checkout", "--quiet", "--force", "--detach", commit)
    libraries = Path("native/target", kind)
    if libraries.exists() and not (folder / libraries).exists():  # saves a cold build of the dependencies
        shutil.copytree(libraries, folder / libraries, ignore=shutil.ignore_patterns("*flotta*"))
    subprocess.run(["make", "setup", "build-release" if kind == "release" else "build"], cwd=folder, check=True)


def build_other_release() -> None:
    """Builds the last release before HEAD, which may itself be a release."""
    releases = list_commits("-G^RELEASE = ", "HEAD", "--", "version.py")
    earlier = [commit for commit in releases if not git("rev-parse", "HEAD").startswith(commit)]
    if not earlier:
        raise SystemExit("error: found no earlier release; fetch the full git history, or set OTHER=/path")
    print(f"other release: {earlier[0]}", flush=True)
    build_commit(earlier[0], OTHER_RELEASE)


def check_counts() -> int:
    """If the stored counts are from another setup, the commit that stored them is counted here instead."""
    counts = [PYTHON, "-m", "bench", "counts"]
    if (status := subprocess.call([*counts, "--check"])) != COUNTS_NOT_COMPARABLE:
        return status
    if not (commits := list_commits("-1", "--", STORED_COUNTS)):
        raise SystemExit(f"error: found no commit of {STORED_COUNTS}; fetch the full git history")
    (commit,) = commits
    print(f"compared with a build of {commit}", flush=True)
    kind = Path(".venv/.native").read_text().split()[0]
    folder = OUTPUT / f"counted-{kind}"
    build_commit(commit, folder, kind)
    subprocess.run([*counts, "--save", "counts.json"], cwd=folder, check=True)
    return subprocess.call([*counts, "--check", "--against", str(folder / "counts.json")])


def child_pids() -> set[int]:
    pids = set()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            status = Path("/proc", pid, "status").read_bytes()
        except (FileNotFoundError, ProcessLookupError, PermissionError):  # it has exited, or is another user's
            continue
        if b"\nPPid:\t%d\n" % os.getpid() in status:
            pids.add(int(pid))
    return pids


class Supervisor:
    """Runs one command at a time, and owns this process's signals and children.

    A cluster's services are daemons with sessions of their own, so killing a process group would miss them. As a
    subreaper, this process inherits them instead of init.
    """

    def __init__(self) -> None:
        self.interrupted = False
        self._unrelated = child_pids()  # such as the shell's `> >(tee file)`
        if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)):
            raise OSError(ctypes.get_errno(), "cannot become a subreaper")
        signal.signal(signal.SIGINT, self._interrupt)
        signal.signal(signal.SIGTERM, self._interrupt)
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores it
            signal.signal(signal.SIGHUP, self._interrupt)

    def _interrupt(self, *_: object) -> None:
        self.interrupted = True  # no exception, so a second Ctrl-C cannot abort the cleanup

    def run(self, command: str, log: Path, timeout_s: float) -> str:
        """Returns the result for the table."""
        environment = {name: value for name, value in os.environ.items() if name not in NOT_INHERITED}
        environment["PYTHONUNBUFFERED"] = "1"  # the log of a killed part must be complete
        script = f"exec </dev/null >{shlex.quote(str(log))} 2>&1; {command}"
        pid = os.posix_spawnp("bash", ["bash", "-c", script], environment, setpgroup=0, setsigdef=[signal.SIGPIPE])
        try:
            status = self._wait(pid, timeout_s, interruptible=True)
            if status is not None:
                return "FAILED" if status else "passed"
            result = "INTERRUPTED" if self.interrupted else "TIMED OUT"
            os.killpg(pid, signal.SIGINT)  # Python then logs a traceback and deletes its temporary files
            self._wait(pid, STOP_GRACE_S, interruptible=False)
            return result
        finally:
            while children := child_pids() - self._unrelated:  # the children of a killed child are inherited in turn
                for child in children:
                    os.kill(child, signal.SIGKILL)
                    os.waitpid(child, 0)

    def _wait(self, pid: int, timeout_s: float, *, interruptible: bool) -> int | None:
        """Also reaps inherited processes, because tests wait for a killed service to disappear."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline and not (interruptible and self.interrupted):
            exited, status = os.waitpid(-1, os.WNOHANG)
            if exited == pid:
                return status
            if not exited:
                time.sleep(POLL_S)
        return None


def run_part(part: Part, log: Path, supervisor: Supervisor) -> Row:
    print(f"==> {part.name}: {part.command}", flush=True)
    log.touch()
    started = time.monotonic()
    result = supervisor.run(part.command, log, part.deadline_minutes * 60)
    minutes, seconds = divmod(round(time.monotonic() - started), 60)
    print(f"    {result}", flush=True)
    output = log.read_text(errors="replace")
    details = [match.group() for match in re.finditer(part.measured, output, re.MULTILINE)]
    if result != "passed":
        commands = re.findall(r"^reproduce with: (.*)", output, re.MULTILINE) or [part.command]
        details += [*(f"reproduce: {command}" for command in commands), f"log: {log}"]
    return Row(part.name, result, f"{minutes}:{seconds:02}", details)


def format_table(rows: Sequence[Row]) -> str:
    width = max(len("part"), *(len(row.part) for row in rows))
    lines = []
    for row in (Row("part", "result", "time", ["measured, or how to reproduce"]), *rows):
        cells = f"{row.part:<{width}}  {row.result:<11}  {row.time:>6}  "
        lines.append((cells + ("\n" + " " * len(cells)).join(row.details)).rstrip())
    return "\n".join(lines)


def describe_run(options: argparse.Namespace) -> str:
    """The commit and the sizes, so that a saved table says what it proves."""
    commit = git("describe", "--always", "--dirty") if Path(".git").exists() else "unknown"
    sizes = [f"{name.upper()}={getattr(options, name)}" for name in SIZES]
    return f"commit {commit}, {' '.join(sizes)} SIM_BASE={options.base}"


def run_parts(parts: Sequence[Part], logs: Path, title: str) -> int:
    """Returns the exit status."""
    logs.mkdir(parents=True, exist_ok=True)
    print(f"logs are in {logs}", flush=True)
    supervisor = Supervisor()
    rows = [
        Row(part.name, "not run") if supervisor.interrupted else run_part(part, logs / f"{part.name}.log", supervisor)
        for part in parts
    ]
    table = f"{title}\n{format_table(rows)}"
    (logs / "table.txt").write_text(table + "\n")
    print(f"\n{table}")
    return int(any(row.result != "passed" for row in rows))


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"must be an integer of at least 1, not {text!r}")
    return int(text)


def built_checkout(text: str) -> Path:
    path = Path(text).expanduser().resolve()
    if not (path / PYTHON).exists():
        raise argparse.ArgumentTypeError(f"{text} is not a built checkout; run `make setup build` there")
    return path


def argument_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="parts, separated by commas (default: all)")
    parser.add_argument("--seeds", type=positive, default=FULL_CAMPAIGN_SEEDS, help="fresh seeds per simulator")
    parser.add_argument("--planted", type=positive, default=5, help="planted bugs per simulator")
    parser.add_argument("--minutes", type=positive, default=20, help="length of the bank and of the soak")
    parser.add_argument("--fuzz-seconds", type=positive, default=60, help="per fuzz target")
    parser.add_argument("--races", type=positive, default=100_000, help="races in `bookings`, and jobs in `groups`")
    parser.add_argument("--base", type=positive, default=time.time_ns() // 10**6 % 2**40, help="the first seed")
    parser.add_argument("--other", type=built_checkout, help="the other release (default: built from git history)")
    parser.add_argument("--build-other-release", action="store_true", help=f"only build {OTHER_RELEASE}")
    parser.add_argument("--check-counts", action="store_true", help="only run the part `counts`, without a log")
    parser.add_argument("--list-jobs", action="store_true", help="only print the workflow's matrix, as JSON")
    return parser


def main() -> int:
    parser = argument_parser()
    options = parser.parse_args()
    os.chdir(ROOT)
    if options.build_other_release:
        build_other_release()
        return 0
    if options.list_jobs:
        print(json.dumps(list_jobs(list_parts(options))))
        return 0
    if options.check_counts:
        return check_counts()
    try:
        parts = select_parts(list_parts(options), options.only)
    except ValueError as error:
        parser.error(str(error))
    # Not a prerequisite in the Makefile, so that a wrong option is reported before minutes of compiling.
    if subprocess.run([sys.executable, "scripts/build.py"], check=False).returncode:
        return 1
    return run_parts(parts, OUTPUT / "logs" / time.strftime("%Y%m%d-%H%M%S"), describe_run(options))


if __name__ == "__main__":
    sys.exit(main())
