"""Runs the whole system in one process: coordinator, storage node, gateway and admin service.

The services are those of a real cluster. The same functions start them, and they talk over ports. The user chooses the
address and ports for clients and for the admin API; the others are free loopback ports. The command line finds the
addresses in `endpoints.json` in the data directory.

Invariant: services stop in the reverse order of their start.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any

from flotta.command_line.endpoints import INTERNAL_TOKEN_FILE
from flotta.local_cluster import DATA_VARIABLE, ENDPOINT_FILE, SERVER_FILE, publish
from flotta_admin.service import start as start_admin
from flotta_admin.settings import AdminSettings
from flotta_cluster.text_format import count
from flotta_coordinator.app import start as start_coordinator
from flotta_coordinator.settings import CoordinatorSettings
from flotta_gateway.app import Gateway
from flotta_gateway.app import start as start_gateway
from flotta_gateway.settings import GatewaySettings
from flotta_runtime import path_checks, system
from flotta_runtime.config.addresses import join_address
from flotta_runtime.config.settings import TlsSettings
from flotta_runtime.errors import StartupError
from flotta_runtime.launch import ports
from flotta_runtime.launch.bootstrap import bootstrap, wait_until_reached
from flotta_runtime.logging import get_logger
from flotta_runtime.process.run import RunningService
from flotta_runtime.rpc.server import channel
from flotta_runtime.security.secret_files import read_or_make
from flotta_runtime.security.signed_token_settings import SignedTokenSettings
from flotta_runtime.threads import to_thread
from flotta_storage.app import start as start_storage
from flotta_storage.settings import StorageSettings
from pydantic import SecretStr

from flotta_dev.settings import DevSettings

HOST = "127.0.0.1"
ANY_PORT = f"{HOST}:0"
COORDINATOR_ID = "coordinator-1"
NODE_ID = "node-1"
ZONE = "local"
# A single voter elects itself after one election timeout, so a short one makes the start fast.
TICK_MS = 20
ELECTION_TICKS = 5
EXPOSED = (
    "Warning: listening on {host}. Unless you set up credentials and TLS, anyone who can reach these ports can read, "
    "change and delete all data. There is only one replica, so do not use this in production."
)
BACKUPS = "backups"
API_KEY_FILE = "admin-api-key"
OUR_FILES = (INTERNAL_TOKEN_FILE, API_KEY_FILE, ENDPOINT_FILE, COORDINATOR_ID, NODE_ID, BACKUPS)


class DevCluster:
    """A whole cluster in one process: coordinator, storage node, gateway and admin service."""

    def __init__(self, settings: DevSettings) -> None:
        self._settings = settings
        self._running: list[RunningService] = []
        self._published: IO[str] | None = None  # locked while this cluster runs
        self._stopped = asyncio.Event()
        self._stopping: asyncio.Task[None] | None = None
        self._log = get_logger("dev")
        self.gateway_address = ""
        self.regatta = ""  # for people: the address for clients of Armada, or why there is none
        self.admin_url = ""
        self.console = ""  # a single-use sign-in link, valid for a minute
        self.coordinator_address = ""
        self.storage_address = ""
        self.metrics: tuple[str, ...] = ()
        self.shards = 0

    async def start(self) -> None:
        """Returns when every shard of `default` has a leader. Raises StartupError if that fails."""
        directory = self._settings.data_dir
        try:
            if path_checks.exists(directory / SERVER_FILE):
                raise StartupError(f"{directory} belongs to `flotta server`: choose another directory with --data")
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            _keep_out_of_git(directory)
        except OSError as error:
            raise StartupError(f"data directory {directory} cannot be created: {error.strerror}") from error
        token = SecretStr(read_or_make(directory / INTERNAL_TOKEN_FILE))
        api_key = SecretStr(read_or_make(directory / API_KEY_FILE))
        try:
            async with contextlib.AsyncExitStack() as stack:
                await self._start_all(directory, token, api_key, stack)
        except BaseException:
            await self.stop()
            raise

    def _listen_address(self, port: int) -> str:
        return join_address(str(self._settings.host), port)

    def _client_address(self, port: int) -> str:
        host = str(self._settings.host)
        return join_address({"0.0.0.0": HOST, "::": "::1"}.get(host, host), port)

    async def _start_gateway(self, **shared: Any) -> Gateway:
        """Leaves out the port for Armada's clients if another program uses it."""
        settings = self._settings
        given = {"listen": self._listen_address(settings.gateway_port), "http_listen": ANY_PORT, **shared}
        given["locks_need_session"] = False  # Primatomic's own calls have none
        given["cross_shard_transactions"] = settings.cross_shard_transactions
        if not ports.is_taken(str(settings.host), settings.regatta_port):
            try:
                return await start_gateway(
                    GatewaySettings(**given, regatta_listen=self._listen_address(settings.regatta_port))
                )
            except StartupError:
                if not ports.is_taken(str(settings.host), settings.regatta_port):
                    raise
        return await start_gateway(GatewaySettings(**given))

    def _storage_settings(self, directory: Path, shared: dict[str, Any]) -> StorageSettings:
        settings = self._settings
        return StorageSettings(
            node_id=NODE_ID,
            listen=ANY_PORT,
            http_listen=ANY_PORT,
            coordinators=(self.coordinator_address,),
            data_dir=directory / NODE_ID,
            memory_bytes=settings.memory_bytes,
            functions=settings.functions,
            function_ms=settings.function_ms,
            zone=ZONE,
            **shared,
            tick_ms=TICK_MS,
            election_ticks=ELECTION_TICKS,
        )

    def _admin_settings(self, directory: Path, api_key: SecretStr, shared: dict[str, Any]) -> AdminSettings:
        settings = self._settings
        return AdminSettings(
            listen=self._listen_address(settings.admin_port),
            coordinators=(self.coordinator_address,),
            api_key=api_key,
            backup_dir=directory / BACKUPS,
            archive=settings.archive,
            archive_full_every=settings.archive_full_every,
            archive_keep=settings.archive_keep,
            archive_confirm_keep=settings.archive_confirm_keep,
            **shared,
        )

    async def _start_all(
        self, directory: Path, token: SecretStr, api_key: SecretStr, stack: contextlib.AsyncExitStack
    ) -> None:
        settings = self._settings
        self.coordinator_address = f"{HOST}:{system.reserve_port(HOST, stack)}"
        coordinators = (self.coordinator_address,)
        files = {name: getattr(settings, name) for name in TlsSettings.model_fields if name.startswith("tls_")}
        shared: dict[str, Any] = {**files, "internal_token": token}
        shared["allow_anonymous"] = True  # beyond loopback, `--host` says so
        # The coordinator locks its directory, so a second process on the same data ends here.
        coordinator = await start_coordinator(
            CoordinatorSettings(
                node_id=COORDINATOR_ID,
                peers=((COORDINATOR_ID, self.coordinator_address),),
                listen=self.coordinator_address,
                http_listen=ANY_PORT,
                data_dir=directory / COORDINATOR_ID,
                table_replicas=1,  # there is one storage node
                check_every=settings.check_every,
                **shared,
            )
        )
        self._running.append(coordinator)
        for port, flag in ((settings.gateway_port, "--gateway-port"), (settings.admin_port, "--admin-port")):
            await to_thread(ports.require_free, str(settings.host), port, f"{flag} PORT (0 picks a free one)")
        # A new storage node waits for the coordinators without a timeout, so make sure that they answer.
        link = channel(self.coordinator_address, token.get_secret_value(), tls=settings.tls())
        stack.push_async_callback(link.close)
        await wait_until_reached(link, settings.ready_timeout_ms)
        storage = await start_storage(self._storage_settings(directory, shared))
        self._running.append(storage)
        self.storage_address = storage.address
        signed = {
            name: getattr(settings, name) for name in SignedTokenSettings.model_fields if name.startswith("token_")
        }
        gateway = await self._start_gateway(coordinators=coordinators, **signed, **shared)
        self._running.append(gateway)
        self.metrics = tuple(
            f"http://{HOST}:{service.http_port}/metrics" for service in (coordinator, storage, gateway)
        )
        self.gateway_address = self._client_address(gateway.port)
        self.regatta = (
            f"{self._client_address(gateway.other_ports[0])}   (clients of Armada and Regatta)"
            if gateway.other_ports
            else f"port {settings.regatta_port} is taken: clients of Armada and Regatta are not served"
        )
        admin = await start_admin(self._admin_settings(directory, api_key, signed | shared))
        self._running.append(admin)
        self.admin_url = f"{'https' if settings.tls_cert_file else 'http'}://{self._client_address(admin.port)}"
        state = await bootstrap(link, NODE_ID, self.storage_address, ZONE, settings.shards, settings.ready_timeout_ms)
        self.shards = len(state.shards)
        if self.shards != settings.shards:
            self._log.warning("the data directory keeps its shards", shards=self.shards, asked_for=settings.shards)
        self._published = publish(directory, _endpoints(self, settings.tls_ca_file))
        self.console = f"{self.admin_url}/{admin.sign_in_path()}"

    async def wait(self) -> None:
        """Return when all services have stopped; raise the error of the first one that fails, as soon as it does."""
        failure: Exception | None = None
        try:
            async with asyncio.TaskGroup() as group:
                for service in self._running:
                    group.create_task(service.wait())
                await self._stopped.wait()
        except ExceptionGroup as failures:
            failure = failures.exceptions[0]
        if failure is not None:
            raise failure

    async def stop(self) -> None:
        """Stop the services, the last started first. May be called more than once."""
        if self._stopping is None:
            self._stopping = asyncio.create_task(self._stop_all(), name="dev.stop")
        await asyncio.shield(self._stopping)

    async def _stop_all(self) -> None:
        for service in reversed(self._running):
            try:
                await service.stop()
            except Exception as error:
                self._log.error("a service did not stop cleanly", part=type(service).__name__, exc_info=error)
        if self._published is not None:
            self._published.close()
        self._stopped.set()


def _keep_out_of_git(directory: Path) -> None:
    """Git ignores only the files that we make, because the directory may have had others before."""
    with contextlib.suppress(FileExistsError), (directory / ".gitignore").open("x", encoding="ascii") as file:
        file.writelines(f"/{name}\n" for name in (".gitignore", *OUR_FILES))


def _endpoints(cluster: DevCluster, tls_ca_file: Path | None) -> dict[str, str]:
    content = {
        "pid": str(os.getpid()),
        "gateway": cluster.gateway_address,
        "coordinators": cluster.coordinator_address,
        "admin": cluster.admin_url,
        "metrics": ",".join(cluster.metrics),
    }
    if tls_ca_file is not None:
        content["tls_ca"] = str(tls_ca_file.resolve())
    return content


def announcement(cluster: DevCluster, data_dir: Path, took_s: float) -> str:
    """The startup message. The commands in it work in any terminal and directory."""
    data = data_dir.resolve()
    return (
        f"Flotta is running ({count(cluster.shards, 'shard')}, ready in {took_s:.1f} s). Data: {data}\n"
        f"  gateway   {cluster.gateway_address}\n"
        f"  regatta   {cluster.regatta}\n"
        f"  admin     {cluster.admin_url}   (X-Admin-Api-Key: {data / API_KEY_FILE})\n"
        f"  metrics   {' '.join(cluster.metrics)}   (coordinator, storage, gateway)\n"
        f"Web console (single-use link, valid for one minute; `flotta console` prints a new one):\n"
        f"  {cluster.console}\n"
        f"Try this in another terminal:\n"
        f"  export {DATA_VARIABLE}={shlex.quote(str(data))}\n"
        f"  flotta put hello world && flotta get hello\n"
        f"  flotta status\n"
        f"Stop it with Ctrl-C."
    )


async def start(settings: DevSettings, say: Callable[[str], object] | None = None) -> DevCluster:
    """Starts a cluster and announces its addresses."""
    began = time.monotonic()
    cluster = DevCluster(settings)
    await cluster.start()
    text = announcement(cluster, settings.data_dir, time.monotonic() - began)
    if not settings.host.is_loopback:
        text = f"{EXPOSED.format(host=settings.host)}\n{text}"
    if say is None:
        sys.stdout.write(text + "\n")
        sys.stdout.flush()
    else:
        say(text)
    return cluster
