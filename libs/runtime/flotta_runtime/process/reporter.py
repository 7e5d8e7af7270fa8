"""Reports the start, the exit and the findings of this process to all coordinators, for `flotta status`.

Reports are best effort, and each has a deadline. They use a thread and connections of their own, so they also work
before the service has started, after it has failed, and while its event loop is starved.
"""

from __future__ import annotations

import hashlib
import os
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, Final
from uuid import uuid4

import grpc
from flotta_cluster.features import FLOOR, Feature
from flotta_proto.flotta.gateways_pb2 import ProcessReport
from flotta_proto.flotta.gateways_pb2_grpc import GatewaysStub
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice
from pydantic import SecretStr

from flotta_runtime.config.settings import ProcessIdentity, TokenSettings
from flotta_runtime.diagnosis.repeated_events import RepeatedEvents
from flotta_runtime.errors import DirectoryGivenUp, StartupError
from flotta_runtime.logging import event_observers, get_logger
from flotta_runtime.notice_limits import fit_notices
from flotta_runtime.process.exit_channel import CHANNEL_VARIABLE, supervisor_failure, tell_supervisor
from flotta_runtime.process.exit_reasons import exit_reason
from flotta_runtime.process.limit_findings import (
    LimitFinding,
    ResourceSample,
    describe_memory_limits,
    limit_findings,
    machine_memory_findings,
)
from flotta_runtime.process.resources import machine_memory, oom_kills, sample_resources
from flotta_runtime.process.spare_descriptors import SpareDescriptors
from flotta_runtime.process.suspended_server import suspended_server_findings
from flotta_runtime.rpc.grpcio_tls import open_blocking_channel
from flotta_runtime.rpc.server import client_options
from flotta_runtime.security.method_access import token_metadata
from flotta_runtime.tls.process_tls import Tls

DELAY_S_MAX: Final = 0.5  # of a start or an exit
TIMEOUT_S: Final = 5.0  # of the other reports
SAMPLE_EVERY_S: Final = 5.0
SAMPLES: Final = 3
REFRESH_S: Final = 300.0  # a coordinator that restarts forgets all reports

finding_sources: list[Callable[[], Sequence[LimitFinding]]] = []
"""Return the findings of the service itself. They are called in the reporter's thread."""


class ProcessReporter:
    """Reports the start and the exit of this process to the coordinators.

    Call `starting`, then `running`, then `stopped` or `failed`. Only the first exit is reported.
    """

    def __init__(self, settings: TokenSettings, identity: ProcessIdentity) -> None:
        self._settings = settings
        self._configured = identity.coordinators
        self._coordinators = identity.coordinators  # with the roster that the last answers named
        self._token = settings.token()
        self._run = ProcessReport(
            role=identity.role,
            name=identity.name,
            instance=f"{socket.gethostname()} {identity.listen}",
            run_id=uuid4().hex,
            oom_kills=oom_kills(),
            level=max((feature.level for feature in Feature), default=FLOOR),
            setting_digests={name: _digest(value) for name, value in settings.uniform_values().items()},
            setting_risks=settings.risks(),
        )
        self._announced = threading.Event()
        self._is_running = threading.Event()
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._report_run, name="reporter", daemon=True)
        self._tls: Tls | None = None  # as last read
        self._can_connect = not settings.tls_files()  # with TLS, only once its files were read
        self._calls: list[Any] = []  # of the newest report
        self._spares = SpareDescriptors()
        self._events = RepeatedEvents()
        self._log = get_logger("reporter")

    def starting(self) -> None:
        """Blocks briefly: a process that then crashes must have been seen."""
        event_observers.append(self._events.observe)
        self._thread.start()
        self._announced.wait(DELAY_S_MAX)

    def running(self) -> None:
        self._is_running.set()

    def stopped(self) -> None:
        if reason := supervisor_failure():
            self._end(ProcessReport(stage=ProcessReport.FAILED, error=reason))
        else:
            self._end(ProcessReport(stage=ProcessReport.STOPPED))

    def failed(self, error: BaseException) -> None:
        if isinstance(error, DirectoryGivenUp):  # the cluster has planned this exit
            self.stopped()
            return
        values = (getattr(self._settings, name) for name in type(self._settings).model_fields)
        secrets = [self._token, *(value.get_secret_value() for value in values if isinstance(value, SecretStr))]
        reason = exit_reason(error, secrets)
        tell_supervisor(reason)
        self._end(ProcessReport(stage=ProcessReport.FAILED, error=reason))

    def _end(self, report: ProcessReport) -> None:
        if self._has_ended.is_set():
            return
        deadline_s = time.monotonic() + DELAY_S_MAX
        self._has_ended.set()
        self._spares.release()
        self._is_running.set()
        for call in self._calls:
            call.cancel()
        if self._settings.tls_files():
            self._run_within(self._read_tls, DELAY_S_MAX / 2)
        self._send_once(report, max(0.0, deadline_s - time.monotonic()))
        if self._thread.is_alive():  # it should not be inside grpc when the interpreter exits
            self._thread.join(max(0.0, deadline_s - time.monotonic()))

    def _report_run(self) -> None:
        self._read_tls()
        self._send_once(ProcessReport(stage=ProcessReport.STARTING), TIMEOUT_S)
        self._announced.set()
        self._is_running.wait()
        samples = deque([sample_resources()], maxlen=SAMPLES)
        reported: list[LimitFinding] = []
        refresh_s = 0.0
        stubs: list[Any] = []
        with ExitStack() as cleanup:
            cleanup.callback(self._spares.release)
            channels = cleanup.enter_context(ExitStack())
            while not self._has_ended.is_set():
                findings = self._findings(samples)
                if findings or reported or time.monotonic() >= refresh_s:
                    if not stubs:
                        self._spares.release()
                        self._read_tls()
                        stubs = self._connect(channels)
                    asked = self._coordinators
                    self._send(stubs, _running_report(findings), TIMEOUT_S)
                    refresh_s = time.monotonic() + REFRESH_S
                    if self._coordinators != asked:
                        channels.close()
                        stubs = []
                if not findings:  # otherwise keep them: the process may lack the CPU or descriptors for new ones
                    channels.close()
                    stubs = []
                    self._spares.hold()
                reported = findings
                self._has_ended.wait(SAMPLE_EVERY_S)
                samples.append(sample_resources())

    def _findings(self, samples: Sequence[ResourceSample]) -> list[LimitFinding]:
        """A check that fails must not end the reports: the process would seem never to have finished its start."""
        checks: tuple[Callable[[], Iterable[LimitFinding]], ...] = (
            partial(limit_findings, samples),
            self._server_findings,
            *finding_sources,
            self._events.findings,
            self._machine_findings,
        )
        findings: list[LimitFinding] = []
        for check in checks:
            try:
                findings += check()
            except Exception as error:
                self._log.error("a check of this process failed", exc_info=error)
        return findings

    def _machine_findings(self) -> list[LimitFinding]:
        """One service of a machine is enough to watch it."""
        return list(machine_memory_findings(machine_memory())) if self._run.role == "node" else []

    def _server_findings(self) -> list[LimitFinding]:
        """Only `flotta server` sets the variable, and one service of a machine is enough to watch it."""
        is_watcher = self._run.role == "gateway" and CHANNEL_VARIABLE in os.environ
        return list(suspended_server_findings(os.getppid())) if is_watcher else []

    def _send_once(self, report: ProcessReport, timeout_s: float) -> None:
        with ExitStack() as channels:
            self._send(self._connect(channels), report, timeout_s)

    def _read_tls(self) -> None:
        """Blocks while the disk hangs. If the files cannot be used, the last good ones stay."""
        try:
            self._tls = self._settings.tls()
            self._can_connect = True
        except StartupError as error:  # the files were replaced, which the service itself reports
            self._log.debug("cannot read the TLS files for a report", reason=str(error))

    def _run_within(self, use_files: Callable[[], None], timeout_s: float) -> None:
        """A disk that hangs must not delay the exit."""
        thread = threading.Thread(target=use_files, name="reporter files", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:  # no thread can be started
            self._log.debug("cannot use the files for a report", reason=str(error))
            return
        thread.join(timeout_s)

    def _connect(self, channels: ExitStack) -> list[Any]:
        if not self._can_connect:
            return []
        opened = (open_blocking_channel(self._tls, address, client_options()) for address in self._coordinators)
        return [GatewaysStub(channels.enter_context(channel)) for channel in opened]

    def _send(self, stubs: Sequence[Any], report: ProcessReport, timeout_s: float) -> None:
        report.MergeFrom(self._run)
        report.memory_limits = describe_memory_limits(sample_resources())
        metadata = token_metadata(self._token)
        try:
            calls = [stub.ReportProcess.future(report, timeout=timeout_s, metadata=metadata) for stub in stubs]
        except RuntimeError as error:  # no thread can be started
            self._log.debug("cannot report to the coordinators", reason=str(error))
            return
        self._calls = calls
        roster: set[str] = set()
        for call in calls:
            if call.code() is grpc.StatusCode.OK:
                roster.update(call.result().coordinators)
            else:
                self._log.debug("a coordinator did not take a report", reason=call.details())
        if roster:
            self._coordinators = tuple(sorted(roster.union(self._configured)))


def _digest(value: object) -> str:
    """The digest of a setting. All releases must compute the same one. The order of a list does not count."""
    text = ",".join(sorted(map(str, value))) if isinstance(value, tuple) else str(value)
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:16]


def _running_report(findings: Sequence[LimitFinding]) -> ProcessReport:
    notices = (NodeNotice(kind=finding.kind, text=finding.text) for finding in findings if finding.is_problem)
    advice = (NodeNotice(kind=finding.kind, text=finding.text) for finding in findings if not finding.is_problem)
    return ProcessReport(stage=ProcessReport.RUNNING, notices=fit_notices(notices), advice=fit_notices(advice))
