"""Runs the four services of a machine, and keeps their files current. The coordinators decide about membership.

Invariants:
- Services stop in the reverse order of their start, and none outlives this process.
- Once the cluster is founded, no service needs another one or a quorum to start, so machines can start in any order.
- A full disk or an unreachable cluster stops no service.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from functools import partial
from typing import IO, Final

from flotta._workers.process_trees import reap_orphans
from flotta.local_cluster import SERVER_KEYRING, publish
from flotta_cluster.errors import ServiceError
from flotta_cluster.health.kinds import FILES_NOT_UPDATED
from flotta_proto.flotta.gateways_pb2 import ProcessReport
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice
from flotta_runtime import path_checks
from flotta_runtime.beats import next_beat
from flotta_runtime.config.settings import TokenSettings
from flotta_runtime.errors import EXIT_GIVEN_UP, StartupError
from flotta_runtime.launch.processes import start_service
from flotta_runtime.logging import get_logger
from flotta_runtime.process.exit_channel import ExitChannel
from flotta_runtime.process.exit_reasons import exit_reason
from flotta_runtime.security.credentials import digest_of
from flotta_runtime.threads import to_thread
from flotta_runtime.tls.process_tls import TlsError

from flotta_server import held_upgrade, messages
from flotta_server.cluster_client import ClusterClient
from flotta_server.data_directory import DataDirectory, write, write_secret
from flotta_server.first_start import found_cluster
from flotta_server.health.machine_reports import MachineReports, discard
from flotta_server.health.name_checks import NameChecks
from flotta_server.health.rotation_state import rotation_notices
from flotta_server.local_checks import connect
from flotta_server.records import Keyring, Machine
from flotta_server.service_process import ServiceProcess, watch_children
from flotta_server.service_settings import ServiceSettings
from flotta_server.stale_copies import stop_record
from flotta_server.start_reports import NextStart

CHECK_S: Final = 0.2
POLL_S: Final = 1.0
SETTLED_POLL_S: Final = 5.0  # for the cluster and the files, while no change is under way
WATCH_RESTART_S: Final = 10.0
FIRST_ANSWER_S: Final = 2.0
LISTEN_S: Final = 60.0
RETIRED_GRACE_S: Final = 3.0  # `flotta server retire --wait` may be polling this machine
FOUNDING_FAILURES_MAX: Final = 3


class Supervisor:
    """The supervisor of a machine's four services, which also keeps their files current."""

    def __init__(
        self,
        directory: DataDirectory,
        machine: Machine,
        keyring: Keyring,
        settings: ServiceSettings,
        loaded: Mapping[str, TokenSettings],
        environ: Mapping[str, str],
    ) -> None:
        self._directory = directory
        self._machine = machine
        self._keyring = keyring
        self._settings = settings
        self._environ = environ
        self._exit_channels = {name: ExitChannel() for name in loaded}
        # A service aborts its own shutdown after twice its timeout.
        self._services = {
            name: ServiceProcess(
                name,
                partial(self._spawn, name),
                stop_s=2 * service.stop_timeout_ms / 1000 + 2,
                read_error=self._exit_channels[name].take_reason,
            )
            for name, service in loaded.items()
        }
        self._coordinators = list(machine.coordinators)  # shared with the client
        self._cluster = self._connect()
        self._operator_token = (keyring.previous or keyring.current).operator_token
        self._endpoints: dict[str, str] = {}
        self._endpoints_file: IO[str] | None = None  # locked while the machine runs
        self._is_announced = False
        self._is_cluster_changing = False
        self._problems: dict[str, str] = {}  # by warning: the reason that was logged last
        self._update_error = ""  # fit for `flotta status`
        self._log = get_logger("server")

    async def run(self, *, setup_only: bool) -> None:
        """Runs the services until the machine is retired. Always call `stop` afterwards."""
        try:
            async with asyncio.TaskGroup() as tasks:
                watching = tasks.create_task(self._watch_processes(), name="server.processes")
                if self._machine.cluster_id is None:
                    await self._found()
                if setup_only:
                    self._write_files()
                    print(messages.set_up(self._directory, self._machine), flush=True)
                elif await self._was_retired_while_down():
                    await self._attempt(self._update_files, "the data directory cannot be updated")
                    print(messages.retired(self._directory, self._machine), flush=True)
                else:
                    checking = tasks.create_task(self._watch_machine(), name="server.check")
                    await self._serve()
                    checking.cancel()
                watching.cancel()
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None

    def announce_failure(self, reason: str) -> set[str]:
        """Has the running services report the coming stop as a failure. Returns their names."""
        running = {name for name, service in self._services.items() if service.pid}
        for name in running:
            self._exit_channels[name].announce_failure(f"`flotta server` failed: {reason}")
        return running

    async def stop(self) -> None:
        for name, service in reversed(self._services.items()):
            await service.stop()
            self._exit_channels[name].close()
        await self._attempt(partial(to_thread, self._record_level), "the data directory cannot be updated")
        await to_thread(discard, self._directory.state)
        if self._endpoints_file is not None:
            await self._attempt(partial(to_thread, self._record_stop), "the stop cannot be recorded")
            self._endpoints_file.close()
        await self._cluster.aclose()

    def _connect(self) -> ClusterClient:
        tls = self._directory.tls_files(self._machine)
        return ClusterClient(self._coordinators, self._machine.cluster_id, self._keyring.current.internal_token, tls)

    async def _reconnect(self) -> None:
        await self._cluster.aclose()
        self._cluster = self._connect()

    def _spawn(self, service: str, exit_code: int | None) -> subprocess.Popen[bytes]:
        if service == "coordinator" and exit_code == EXIT_GIVEN_UP:
            self._directory.set_coordinator_aside()
        environ = self._settings.environment(service, self._machine, self._keyring)
        channel = self._exit_channels[service]
        channel.take_reason()  # that of a run which was stopped does not apply to the next
        return start_service(
            f"flotta_{service}",
            self._settings.arguments(service),
            {**environ, **channel.environment},
            dies_with_caller=True,
            pass_fds=[channel.descriptor],
        )

    async def _watch_processes(self) -> None:
        """Restarts the services that exit. The poll is for a coordinator that hangs after it has marked an older copy,
        and for a failed first spawn."""
        await watch_children(self._services.values(), self._check_processes, POLL_S)

    async def _watch_machine(self) -> None:
        def notices() -> Iterator[NodeNotice]:
            yield from next_start.notices
            yield from names.notices()
            yield from rotation_notices(self._keyring)
            if reason := self._update_error:
                yield NodeNotice(kind=FILES_NOT_UPDATED, text=f"cannot update its data directory: {reason}")
            for service in self._services.values():
                yield from service.notices(time.monotonic())

        machine = self._machine
        reports = MachineReports(machine.host, self._directory.state, notices, self._report)
        next_start = NextStart(self._directory, self._environ)
        names = NameChecks(machine.address(machine.ports.gateway), self._coordinators, reports.send_soon)
        async with asyncio.TaskGroup() as tasks:
            for watch in (next_start.run, names.run, reports.run):
                tasks.create_task(self._keep_running(watch))

    async def _keep_running(self, watch: Callable[[], Awaitable[None]]) -> None:
        """Restarts a diagnostic task. The faults that it looks for, such as a failing disk or a lack of threads, can
        also make it fail, and that must not stop the services."""
        while True:
            try:
                await watch()
            except Exception as error:
                self._log.error("a check of this machine failed, and will be restarted", exc_info=error)
            await next_beat(WATCH_RESTART_S)

    async def _report(self, report: ProcessReport) -> None:
        """Sends a report on connections of its own, because a rotation closes the others. If the disk or a lack of
        descriptors prevents that, the others have to do."""

        async def send() -> None:
            try:
                cluster = self._connect()
            except (OSError, StartupError, TlsError):
                await self._cluster.report(report)
                return
            async with aclosing(cluster):
                await cluster.report(report)

        if not self._machine.is_retired:  # it needs no next start
            await self._attempt(send, "the state of this machine cannot be reported")

    def _check_processes(self) -> None:
        self._directory.refuse_older_copy()
        for name, service in self._services.items():
            service.check(time.monotonic())
            if self._machine.cluster_id is None and service.failures >= FOUNDING_FAILURES_MAX:
                raise StartupError(f"flotta-{name} does not start: see its error above")
        reap_orphans({service.pid for service in self._services.values() if service.pid})

    async def _found(self) -> None:
        self._services["coordinator"].start()
        self._services["storage"].start()
        self._machine = await found_cluster(self._directory, self._machine, self._keyring)
        self._settings.write(self._machine, self._keyring)
        await self._reconnect()

    async def _was_retired_while_down(self) -> bool:
        """Whether the cluster lists this machine as retired. Without a quick answer its services start, because the
        quorum may need them."""
        if self._coordinators != [self._machine.address(self._machine.ports.coordinator)]:
            with suppress(TimeoutError):
                async with asyncio.timeout(FIRST_ANSWER_S):
                    await self._attempt(self._follow_cluster, "waiting for the coordinators")
        return self._machine.is_retired

    async def _serve(self) -> None:
        for service in self._services.values():
            service.start()
        await self._attempt(self._update_files, "the data directory cannot be updated")
        polled_s = time.monotonic()
        while not self._machine.is_retired:
            await next_beat(POLL_S if self._is_announced else CHECK_S)
            keyring = self._keyring
            await self._attempt(self._follow_keyring, "the keyring cannot be applied")
            if keyring is self._keyring and self._is_settled() and time.monotonic() - polled_s < SETTLED_POLL_S:
                continue
            polled_s = time.monotonic()
            await self._attempt(self._follow_cluster, "waiting for the coordinators")
            await self._attempt(self._update_files, "the data directory cannot be updated")
        print(messages.retired(self._directory, self._machine), flush=True)
        await asyncio.sleep(RETIRED_GRACE_S)

    def _is_settled(self) -> bool:
        is_rotating = len(self._keyring.accepted) > 1 or self._operator_token != self._keyring.current.operator_token
        return self._is_announced and not (self._problems or self._is_cluster_changing or is_rotating)

    async def _attempt(self, step: Callable[[], Awaitable[None]], warning: str) -> None:
        """Runs a step, and logs a failure if its reason is new. The next round retries it."""
        try:
            await step()
        except (OSError, ServiceError, StartupError, TlsError) as error:
            if self._problems.get(warning) != str(error):
                self._log.warning(warning, reason=str(error))
            self._problems[warning] = str(error)
        else:
            self._problems.pop(warning, None)

    async def _follow_cluster(self) -> None:
        listed = await self._cluster.machines()
        own = next((machine for machine in listed.machines if machine.name == self._machine.name), None)
        self._is_cluster_changing = any(other.state in (other.STANDBY, other.RETIRING) for other in listed.machines)
        # A sole coordinator may be an older copy that is about to exit, so the others must stay reachable.
        kept = self._coordinators if len(listed.coordinators) == 1 else []
        self._coordinators[:] = dict.fromkeys((*listed.coordinators, *kept))
        is_retired = own is not None and own.state == own.RETIRED
        changes = {"coordinators": tuple(listed.coordinators), "is_retired": is_retired}
        self._machine = self._machine.model_copy(update=changes)
        # The first machine that finishes a rotation replaces the operator's token for all.
        newest = self._keyring.current.operator_token
        if self._operator_token != newest and digest_of(newest) in await self._cluster.operator_digests():
            self._operator_token = newest
        if own is not None and own.alive and not self._is_announced:
            await self._announce()

    async def _announce(self) -> None:
        if not all([await self._listens(name) for name in self._services]):
            return
        machine = self._machine
        listed = await self._cluster.gateways()
        gateways = [gateway.address for gateway in listed.gateways]
        admins = [admin.address for admin in listed.admins]
        if machine.address(machine.ports.gateway) in gateways and machine.address(machine.ports.admin) in admins:
            self._is_announced = True
            print(messages.welcome(self._directory, self._machine, gateways), flush=True)

    async def _listens(self, service: str) -> bool:
        return not await connect(self._machine.address(getattr(self._machine.ports, service)))

    async def _follow_keyring(self) -> None:
        """Applies a step of `flotta server rotate`. Services read the internal token only when they start."""
        keyring = await to_thread(Keyring.read, self._directory.keyring)
        if keyring == self._keyring:
            return
        self._log.info("restarting the services with changed secrets")
        await to_thread(self._write_service_files, keyring)
        for name, service in self._services.items():
            await service.stop()
            service.start()
            deadline_s = time.monotonic() + LISTEN_S
            while not await self._listens(name):
                if time.monotonic() > deadline_s:
                    self._log.error("a restarted service does not listen", process=name)
                    break
                await asyncio.sleep(CHECK_S)
        self._keyring = keyring
        await self._reconnect()

    async def _update_files(self) -> None:
        try:
            await to_thread(self._write_files)
            await to_thread(self._publish_endpoints)
        except (OSError, StartupError) as error:
            self._update_error = exit_reason(error)
            raise
        self._update_error = ""

    def _write_service_files(self, keyring: Keyring) -> None:
        self._directory.write_certificates(self._machine, keyring, datetime.now(UTC))
        self._settings.write(self._machine, keyring)

    def _write_files(self) -> None:
        directory = self._directory
        if not path_checks.exists(directory.machine):  # do not fill the mount point of a lost volume
            raise StartupError(f"{directory.machine} has disappeared")
        self._record_level()
        write(directory.machine, self._machine.encode())
        self._write_service_files(self._keyring)
        directory.write_admin_keys(self._keyring)
        write_secret(directory.operator_token, self._operator_token)
        write_secret(directory.metrics_token, self._keyring.current.metrics_token)
        directory.write_join_file(self._machine, self._keyring)

    def _record_level(self) -> None:
        machine = held_upgrade.with_used_level(self._directory, self._machine)
        if machine != self._machine:
            write(self._directory.machine, machine.encode())
            self._machine = machine

    def _record_stop(self) -> None:
        if path_checks.exists(self._directory.machine):  # do not fill the mount point of a lost volume
            record = stop_record(self._directory, time.time_ns() // 1_000_000)
            publish(self._directory.root, {**self._endpoints, **record}).close()

    def _publish_endpoints(self) -> None:
        machine = self._machine
        endpoints = {
            "pid": str(os.getpid()),
            "gateway": machine.address(machine.ports.gateway),
            "coordinators": ",".join(machine.coordinators),
            "admin": f"https://{machine.address(machine.ports.admin)}",
            "tls_ca": str(self._directory.tls_files(machine).ca_file),
            SERVER_KEYRING: self._keyring.version,
        }
        if endpoints != self._endpoints:
            replaced = self._endpoints_file
            self._endpoints_file = publish(self._directory.root, endpoints)
            self._endpoints = endpoints
            if replaced is not None:
                replaced.close()
