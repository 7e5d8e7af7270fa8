"""What each coordinator remembers of the starts, exits and limits that processes report. Pure.

A process that crashes or is killed reports nothing. That shows at its next start, because the previous run has no end.
A duplicate that is started next to a live process looks the same, until heartbeats or a report of that one disprove it.
An exit alone is never a problem: a member that is down has its own finding, and other processes may be meant to go.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from flotta_cluster.health.cluster_finding import ClusterFinding, finding_of
from flotta_cluster.health.kinds import (
    PROCESS_EXITED,
    PROCESS_FAILING,
    PROCESS_RESTARTS,
    PROCESS_SILENT,
    PROCESS_STOPPED,
    RELEASE_OUTDATED,
)
from flotta_cluster.text_format import count, duration
from flotta_proto.flotta.gateways_pb2 import ProcessReport

PROCESSES_MAX: Final = 2_000
FAILURES_MAX: Final = 1_000  # that are counted for one process
FINDINGS_MAX: Final = 50
RECENT_MS: Final = 600_000  # older failures are not counted
LOOP_FAILURES: Final = 3  # so many recent ones are a crash loop
LOOP_SHUTDOWNS: Final = 6  # so many recent ones are more than an upgrade or a rotation needs
LOOP_PAUSE_MS: Final = 90_000  # a process that has not tried again for longer may have been removed
LIMITS_TTL_MS: Final = 30_000  # a process at a limit reports every 5 s
NOTICED_MS: Final = 20_000  # by then, the leader knows that a process has exited

Down = Mapping[str, int | None]
"""The storage nodes and coordinators that are down, by name, each with its time without heartbeats if known."""


class _Failure(NamedTuple):
    """A reported or presumed failure of a process."""

    time_ms: int
    text: str
    presumed_run: str | None = None  # the run that is presumed to have crashed; None: the failure was reported


class _LiveRun(NamedTuple):
    """A run of a process that got past its start, and when it was reported."""

    run_id: str | None  # None: this coordinator has seen no run get past its start
    reported_ms: int


_UNSEEN_RUN: Final = _LiveRun(None, -1)


@dataclass(slots=True)
class _Process:
    """A coordinator's record of one process: its report, its recent failures and its live run."""

    report: ProcessReport
    reported_ms: int
    origin: str
    failures: deque[_Failure] = field(default_factory=lambda: deque(maxlen=FAILURES_MAX))
    shutdowns_ms: deque[int] = field(default_factory=lambda: deque(maxlen=LOOP_SHUTDOWNS))  # the last clean ones
    live_run: _LiveRun | None = _UNSEEN_RUN  # the last run that got past its start; None: it reported its end

    def withdraw_crash(self, run_id: str) -> None:
        """That run has not crashed, so the failures since then were those of duplicates."""
        while any(failure.presumed_run == run_id for failure in self.failures):
            self.failures.pop()

    def track_live_run(self, report: ProcessReport, now_ms: int) -> None:
        if report.stage == ProcessReport.RUNNING:
            self.live_run = _LiveRun(report.run_id, now_ms)
        elif report.stage >= ProcessReport.STOPPED and self.live_run and self.live_run.run_id == report.run_id:
            self.live_run = None


class ProcessRuns:
    """A coordinator's record of the starts and exits of the `PROCESSES_MAX` processes that reported last."""

    def __init__(self) -> None:
        self._processes: dict[str, _Process] = {}

    def take(self, report: ProcessReport, origin: str, now_ms: int) -> None:
        """Record a process's report. `origin` is the IP address that it came from."""
        process = self._processes.get(report.name)
        if process is None or process.report.instance != report.instance:
            process = _Process(report, now_ms, origin)
        elif process.report.run_id == report.run_id:
            if report.stage < process.report.stage or process.report.stage >= ProcessReport.STOPPED:
                return  # overtaken by a later report
        elif report.stage == ProcessReport.STARTING and process.report.stage < ProcessReport.STOPPED:
            process.failures.append(_Failure(now_ms, _describe_crash(process.report, report), process.report.run_id))
        elif report.stage != ProcessReport.STARTING:
            process.withdraw_crash(report.run_id)
        if report.stage == ProcessReport.FAILED:
            process.failures.append(_Failure(now_ms, f"it exited with: {report.error}"))
        elif report.stage == ProcessReport.STOPPED:
            process.failures.clear()
            process.shutdowns_ms.append(now_ms)
        process.track_live_run(report, now_ms)
        process.report = report
        process.reported_ms = now_ms
        process.origin = origin
        self._processes.pop(report.name, None)
        self._processes[report.name] = process
        if len(self._processes) > PROCESSES_MAX:
            del self._processes[next(iter(self._processes))]

    def origins(self) -> dict[str, str]:
        """By name, the IP address from which each process last reported."""
        return {name: process.origin for name, process in self._processes.items()}

    def findings(self, running: Collection[str], down: Down, now_ms: int) -> list[ClusterFinding]:
        """The findings about the failures and limits of processes, problems first.

        `running`: the names of processes whose heartbeats or announcements arrive.
        """
        findings: list[ClusterFinding] = []
        for name, process in sorted(self._processes.items()):
            limits = list(_of_limits(process, now_ms))
            findings += limits
            findings += _of_shutdowns(process, now_ms)
            if name in down and not limits:
                findings += _of_absence(process, down[name], now_ms)
            is_last_word = name in down and process.report.stage != ProcessReport.RUNNING
            recent = [failure for failure in process.failures if now_ms - failure.time_ms < RECENT_MS]
            if name in running:
                findings += _of_heard(process, recent, now_ms)
            elif recent or (is_last_word and process.failures):
                findings.append(_of_failures(process, process.failures, now_ms))
        return sorted(findings, key=lambda finding: not finding.is_problem)[:FINDINGS_MAX]

    def reports_of(self, running: Collection[str]) -> list[ProcessReport]:
        """The last reports of these processes, by name, if they are from a run that got past its start."""
        reports = (self._processes[name].report for name in sorted(running) if name in self._processes)
        return [report for report in reports if report.stage == ProcessReport.RUNNING]

    def unheard(self, heard: Collection[str], now_ms: int, min_ms: int) -> list[ProcessReport]:
        """The processes that last reported to be running, at least `min_ms` ago, but are not among those `heard`."""
        return [
            process.report
            for name, process in sorted(self._processes.items())
            if name not in heard and process.report.stage == ProcessReport.RUNNING
            if now_ms - process.reported_ms >= min_ms
        ]

    def outdated(
        self, down: Collection[str], heard_levels: Mapping[str, int], used_level: int
    ) -> Iterator[ClusterFinding]:
        """Findings about members that are `down` with a release below the level in use. `heard_levels`: from
        the last heartbeats of nodes."""
        for name in sorted(down):
            process = self._processes.get(name)
            if process is not None and process.failures:
                level = process.report.level
            else:
                reported = 0 if process is None else process.report.level
                level = reported or heard_levels.get(name, used_level)
            if level < used_level:
                text = (
                    f"{name} last ran an earlier release than the cluster, whose upgrade to release level {used_level} "
                    "is finished: install the release of the other machines there, and start it"
                )
                yield finding_of(RELEASE_OUTDATED, name, text)

    def notices(self, now_ms: int) -> list[ClusterFinding]:
        """What processes and machines currently report about themselves."""
        findings = (finding for process in self._processes.values() for finding in _of_limits(process, now_ms))
        return sorted(findings, key=lambda finding: (not finding.is_problem, finding.subject))[:FINDINGS_MAX]

    def exits_of(self, names: Collection[str], now_ms: int) -> list[ClusterFinding]:
        """The last failures of those of these processes that have not run since."""
        processes = (self._processes[name] for name in names if name in self._processes)
        failed = (process for process in processes if process.failures)
        return [
            _of_failures(process, process.failures, now_ms)
            for process in failed
            if process.report.stage != ProcessReport.RUNNING
        ]


def _describe_crash(last: ProcessReport, restart: ProcessReport) -> str:
    when = "while it was starting" if last.stage == ProcessReport.STARTING else "while it was running"
    text = f"it crashed or was killed {when}, without reporting an error"
    if restart.oom_kills > last.oom_kills:
        text += ", and the kernel's OOM killer has run on its machine since it started"
    return text + _describe_limits(restart)


def _describe_limits(report: ProcessReport) -> str:
    return f"; its memory is limited to {report.memory_limits}, which may be too little" if report.memory_limits else ""


def _of_heard(process: _Process, failures: Sequence[_Failure], now_ms: int) -> Iterator[ClusterFinding]:
    """A process whose heartbeats arrive. If no later run got past its start, they are those of the live run."""
    report = process.report
    others: Sequence[_Failure] = ()
    if (live := process.live_run) is not None:
        failures = [
            failure for failure in failures if failure.presumed_run is None or failure.presumed_run != live.run_id
        ]
        others = [failure for failure in failures if failure.time_ms > live.reported_ms]
    elif now_ms - process.reported_ms >= NOTICED_MS:  # an earlier release runs now
        others = failures
    if others:
        text = f"{report.role} {report.name} is running, but a process with its name failed: {_tally(others, now_ms)}"
        yield finding_of(PROCESS_EXITED, report.name, text)
    elif failures:
        yield _of_failures(process, failures, now_ms)


def _of_failures(process: _Process, failures: Sequence[_Failure], now_ms: int) -> ClusterFinding:
    report = process.report
    tally = _tally(failures, now_ms)
    who = f"{report.role} {report.name}"
    if report.stage == ProcessReport.RUNNING:
        return finding_of(PROCESS_EXITED, report.name, f"{who} was restarted after it failed: {tally}")
    if _count_recent(failures, now_ms) >= LOOP_FAILURES and now_ms - process.reported_ms < LOOP_PAUSE_MS:
        return finding_of(PROCESS_FAILING, report.name, f"{who} keeps failing and restarting: {tally}")
    return finding_of(PROCESS_EXITED, report.name, f"{who} failed: {tally}")


def _count_recent(failures: Sequence[_Failure], now_ms: int) -> int:
    return sum(now_ms - failure.time_ms < RECENT_MS for failure in failures)


def _tally(failures: Sequence[_Failure], now_ms: int) -> str:
    recent = _count_recent(failures, now_ms)
    last = f"{duration(now_ms - failures[-1].time_ms)} ago, {failures[-1].text}"
    return f"{count(recent, 'failure')} in {duration(RECENT_MS)}; {last}" if recent > 1 else last


def _of_shutdowns(process: _Process, now_ms: int) -> Iterator[ClusterFinding]:
    shutdowns_ms = process.shutdowns_ms
    if len(shutdowns_ms) == LOOP_SHUTDOWNS and now_ms - shutdowns_ms[0] < RECENT_MS:
        report = process.report
        text = (
            f"{report.role} {report.name} was shut down cleanly {LOOP_SHUTDOWNS} times in the last "
            f"{duration(now_ms - shutdowns_ms[0])}: unless you restarted it, look for what sends it SIGTERM, such as a "
            "failing liveness probe, a watchdog or a deployment tool"
        )
        yield finding_of(PROCESS_RESTARTS, report.name, text)


def _of_absence(process: _Process, silent_ms: int | None, now_ms: int) -> Iterator[ClusterFinding]:
    report = process.report
    who = f"{report.role} {report.name}"
    age = duration(now_ms - process.reported_ms)
    if report.stage == ProcessReport.STOPPED:
        text = (
            f"{who} was shut down cleanly {age} ago, and has not reported a start since: start it; a start that "
            "cannot import its packages, or read its keys, token or CA file, shows only in its log"
        )
        yield finding_of(PROCESS_STOPPED, report.name, text)
    elif report.stage == ProcessReport.RUNNING:
        silence = "" if silent_ms is None else f"has sent no heartbeat for {duration(silent_ms)}, and "
        text = (
            f"{who} {silence}has reported neither a shutdown nor an error, so it was killed, is frozen, or is cut "
            f"off; its last report came from {process.origin}"
        )
        yield finding_of(PROCESS_SILENT, report.name, text)
    elif report.stage == ProcessReport.STARTING and not process.failures:
        text = f"{who} began to start {age} ago, and has not reported since{_describe_limits(report)}"
        yield finding_of(PROCESS_SILENT, report.name, text)


def _of_limits(process: _Process, now_ms: int) -> Iterator[ClusterFinding]:
    report = process.report
    if now_ms - process.reported_ms < LIMITS_TTL_MS:
        who = f"{report.role} {report.name}"
        yield from (finding_of(notice.kind, report.name, f"{who} {notice.text}") for notice in report.notices)
        yield from (finding_of(notice.kind, report.name, f"{who} {notice.text}").as_note() for notice in report.advice)
