"""What each coordinator remembers of the starts, exits and limits that processes report. Pure.

A process that crashes or is killed reports nothing. That shows at its next start, because the previous run has no end.
An exit alone is never a problem: a member that is down has its own finding, and other processes may be meant to go.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from flotta_cluster.health.findings import (
    PROCESS_EXITED,
    PROCESS_FAILING,
    PROCESS_SILENT,
    PROCESS_STOPPED,
    ClusterFinding,
)
from flotta_cluster.text_format import count, duration
from flotta_proto.flotta.gateways_pb2 import ProcessReport

PROCESSES_MAX: Final = 2_000
FAILURES_MAX: Final = 1_000  # that are counted for one process
FINDINGS_MAX: Final = 50
RECENT_MS: Final = 600_000  # older failures are not counted
LOOP_FAILURES: Final = 3  # so many recent ones are a crash loop
LOOP_PAUSE_MS: Final = 90_000  # a process that has not tried again for longer may have been removed
LIMITS_TTL_MS: Final = 30_000  # a process at a limit reports every 5 s
NOTICED_MS: Final = 20_000  # by then, the leader knows that a process has exited

Down = Mapping[str, int | None]
"""The storage nodes and coordinators that are down, by name, each with its time without heartbeats if known."""


@dataclass(slots=True)
class _Process:
    report: ProcessReport
    reported_ms: int
    origin: str
    failures_ms: deque[int] = field(default_factory=lambda: deque(maxlen=FAILURES_MAX))
    last_failure: str = ""

    def add_failure(self, text: str, now_ms: int) -> None:
        self.failures_ms.append(now_ms)
        self.last_failure = text

    def recent_failures(self, now_ms: int) -> int:
        return sum(now_ms - failed_ms < RECENT_MS for failed_ms in self.failures_ms)


class ProcessRuns:
    """Remembers the `PROCESSES_MAX` processes that reported last."""

    def __init__(self) -> None:
        self._processes: dict[str, _Process] = {}

    def take(self, report: ProcessReport, origin: str, now_ms: int) -> None:
        """`origin`: the IP address that the report came from."""
        process = self._processes.get(report.name)
        if process is None or process.report.instance != report.instance:
            process = _Process(report, now_ms, origin)
        elif process.report.run_id == report.run_id:
            if report.stage < process.report.stage or process.report.stage >= ProcessReport.STOPPED:
                return  # overtaken by a later report
        elif report.stage == ProcessReport.STARTING and process.report.stage < ProcessReport.STOPPED:
            process.add_failure(_describe_crash(process.report, report), now_ms)
        if report.stage == ProcessReport.FAILED:
            process.add_failure(f"it exited with: {report.error}", now_ms)
        elif report.stage == ProcessReport.STOPPED:
            process.failures_ms.clear()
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
        """`running`: the names of processes whose heartbeats or announcements arrive."""
        findings: list[ClusterFinding] = []
        for name, process in sorted(self._processes.items()):
            limits = list(_of_limits(process, now_ms))
            findings += limits
            if name in down and not limits:
                findings += _of_absence(process, down[name], now_ms)
            is_last_word = name in down and process.report.stage != ProcessReport.RUNNING
            if process.recent_failures(now_ms) or (is_last_word and process.failures_ms):
                findings.append(_of_failures(process, now_ms, is_heard=name in running))
        return sorted(findings, key=lambda finding: not finding.is_problem)[:FINDINGS_MAX]

    def exits_of(self, names: Collection[str], now_ms: int) -> list[ClusterFinding]:
        """The last failures of those of these processes that have not run since."""
        processes = (self._processes[name] for name in names if name in self._processes)
        failed = (process for process in processes if process.failures_ms)
        return [
            _of_failures(process, now_ms, is_heard=False)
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


def _of_failures(process: _Process, now_ms: int, *, is_heard: bool) -> ClusterFinding:
    report = process.report
    recent = process.recent_failures(now_ms)
    silent_ms = now_ms - process.reported_ms
    tally = f"{count(recent, 'failure')} in {duration(RECENT_MS)}; " if recent > 1 else ""
    last = f"{tally}{duration(now_ms - process.failures_ms[-1])} ago, {process.last_failure}"
    who = f"{report.role} {report.name}"
    if report.stage == ProcessReport.RUNNING:
        return ClusterFinding(PROCESS_EXITED, report.name, f"{who} was restarted after it failed: {last}", False)
    if is_heard and silent_ms >= NOTICED_MS:  # a duplicate has failed, or an earlier release runs now
        text = f"{who} is running, but a process with its name failed: {last}"
        return ClusterFinding(PROCESS_EXITED, report.name, text, False)
    if recent >= LOOP_FAILURES and silent_ms < LOOP_PAUSE_MS:
        return ClusterFinding(PROCESS_FAILING, report.name, f"{who} keeps failing and restarting: {last}")
    return ClusterFinding(PROCESS_EXITED, report.name, f"{who} failed: {last}", False)


def _of_absence(process: _Process, silent_ms: int | None, now_ms: int) -> Iterator[ClusterFinding]:
    report = process.report
    who = f"{report.role} {report.name}"
    age = duration(now_ms - process.reported_ms)
    if report.stage == ProcessReport.STOPPED:
        text = f"{who} was shut down cleanly {age} ago, and has not reported a start since"
        yield ClusterFinding(PROCESS_STOPPED, report.name, text, False)
    elif report.stage == ProcessReport.RUNNING:
        silence = "" if silent_ms is None else f"has sent no heartbeat for {duration(silent_ms)}, and "
        text = (
            f"{who} {silence}has reported neither a shutdown nor an error, so it was killed, is frozen, or is cut "
            f"off; its last report came from {process.origin}"
        )
        yield ClusterFinding(PROCESS_SILENT, report.name, text, False)
    elif report.stage == ProcessReport.STARTING and not process.failures_ms:
        text = f"{who} began to start {age} ago, and has not reported since{_describe_limits(report)}"
        yield ClusterFinding(PROCESS_SILENT, report.name, text, False)


def _of_limits(process: _Process, now_ms: int) -> Iterator[ClusterFinding]:
    report = process.report
    if now_ms - process.reported_ms < LIMITS_TTL_MS:
        for notices, is_problem in ((report.notices, True), (report.advice, False)):
            for notice in notices:
                yield ClusterFinding(notice.kind, report.name, f"{report.role} {report.name} {notice.text}", is_problem)
