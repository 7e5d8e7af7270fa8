"""Changes this machine's keyring for `flotta server rotate`, and waits until its supervisor has applied it.

A machine restarts its admin service last, which then announces the keyring's version to the coordinators.

Invariants:
- A machine takes a step only after all machines have taken the one before.
- Of other machines, only the coordinators are called. Their admin ports may be closed to this one.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from pathlib import Path
from typing import Any, Final

from flotta.command_line.admin_api import AdminApi
from flotta.errors import FlottaError, NotAllowedError
from flotta.local_cluster import SERVER_KEYRING, look
from flotta_cluster.errors import ServiceError
from flotta_cluster.server_names import coordinator_id_of, node_id_of
from flotta_runtime import path_checks
from flotta_runtime.errors import StartupError
from flotta_runtime.security.loopback import host_of
from tenacity import AsyncRetrying, RetryCallState, retry_if_exception_type, stop_after_delay, wait_fixed

from flotta_server import keyrings
from flotta_server.cluster_client import ClusterClient
from flotta_server.data_directory import DataDirectory, write
from flotta_server.join_checks import has_left
from flotta_server.records import Keyring, Machine, NewSecrets, Secrets

POLL_S: Final = 0.25
PEERS_S: Final = 10.0  # admin services announce themselves to a new leader within this time
REQUEST_MS: Final = 15_000


class NotYet(Exception):
    """A step cannot continue yet. The text says what it waits for."""


class Rotation:
    """A rotation of the cluster's secrets on one machine.

    Each step returns its message. `timeout_ms` limits each of its waits.
    """

    def __init__(self, directory: DataDirectory, timeout_ms: int) -> None:
        self._timeout_s = timeout_ms / 1000
        self._request_ms = min(timeout_ms, REQUEST_MS)
        self._directory = directory
        self._machine = Machine.read(directory.machine)
        directory.require_owner()
        self._keyring = Keyring.read(directory.keyring)
        self._tls = directory.tls_files(self._machine)
        self._own_admin = self._machine.address(self._machine.ports.admin)
        self.host = self._machine.host

    def create(self, path: Path) -> str:
        """Writes a file with new secrets. During a rotation, it gets that rotation's secrets again, in case their file
        was lost."""
        if path_checks.exists(path):
            raise StartupError(f"--secrets {path} already exists: delete it, or choose another name")
        current = self._keyring.current
        if self._keyring.previous is not None:
            new = NewSecrets(replaces=self._keyring.previous.secrets_id, secrets=current)
        else:
            secrets = self._keyring.upcoming or keyrings.generate_secrets(with_ca=current.ca is not None)
            new = NewSecrets(replaces=current.secrets_id, secrets=secrets)
        write(path, new.encode())
        return f"Copy {path} to every machine, and run `flotta server rotate trust --secrets FILE` on each in turn."

    async def trust(self, path: Path) -> str:
        keyring = keyrings.trust(self._keyring, NewSecrets.read(path))
        if self._keyring.upcoming not in (None, keyring.upcoming):  # no machine may be using the secrets that it drops
            await self._require_of_all(keyrings.presents, keyring.current, "has switched to other secrets")
        await self._apply(keyring)
        advice = f"give applications {self._tls.ca_file}, and run `flotta server rotate switch` on each"
        return f"{self.host}: trust is done. After the last machine, {advice}."

    async def switch(self) -> str:
        keyring = keyrings.switch(self._keyring)
        await self._require_of_all(keyrings.accepts, keyring.current, "has not done `rotate trust` with the same file")
        await self._apply(keyring)
        return f"{self.host}: switch is done. After the last machine, run `flotta server rotate finish` on each."

    async def finish(self) -> str:
        keyring = keyrings.finish(self._keyring)
        previous = self._keyring.previous
        await self._require_of_all(keyrings.presents, keyring.current, "has not done `rotate switch`")
        async with self._connect() as cluster:
            await cluster.set_operator_token(keyring.current.operator_token)
        await self._apply(keyring)
        if previous is None:
            return f"{self.host}: no rotation is in progress."
        return f"{self.host}: finish is done. After the last machine, the old secrets and join files fail."

    def _connect(self) -> aclosing[ClusterClient]:
        machine = self._machine
        token = self._keyring.current.internal_token
        return aclosing(ClusterClient(machine.coordinators, machine.cluster_id, token, self._tls))

    async def _ask_own_admin(self, secrets: Secrets, *path: str) -> Any:
        api = AdminApi(f"https://{self._own_admin}", secrets.admin_key, self._request_ms, self._tls)
        return await asyncio.to_thread(api.get, "admin", *path)

    async def _has_admin_key(self, secrets: Secrets) -> bool:
        try:
            await self._ask_own_admin(secrets, "nodes")
        except NotAllowedError:
            return False
        return True

    async def _announced_versions(self) -> dict[str, set[str]]:
        """The keyring versions that the machines report, by host. A silent machine has none. One that has just
        restarted may have an outdated one as well."""
        async with self._connect() as cluster:
            machines = (await cluster.machines()).machines
            admins = (await cluster.gateways()).admins
        versions = {machine.host: set[str]() for machine in machines if not has_left(machine)}
        for admin in admins:
            host = host_of(admin.address)
            if host not in versions:
                continue
            versions[host].add(admin.keyring_version)
        return versions

    async def _require_of_all(self, has: Callable[[str, Secrets], bool], secrets: Secrets, otherwise: str) -> None:
        async def check() -> None:
            for host, versions in (await self._announced_versions()).items():
                if not versions:
                    raise NotYet(f"{host} does not respond: start it, or retire it")
                if not all(has(version, secrets) for version in versions):
                    raise StartupError(f"{host} {otherwise}")

        await _wait_for(check, min(self._timeout_s, PEERS_S))

    async def _apply(self, keyring: Keyring) -> None:
        if keyring != self._keyring:
            await _wait_for(self._check_applied, self._timeout_s)
            await _wait_for(self._check_may_restart, self._timeout_s)
            write(self._directory.keyring, keyring.encode())
            self._keyring = keyring
        await _wait_for(self._check_applied, self._timeout_s)

    async def _check_may_restart(self) -> None:
        machine = self._machine
        names = [node_id_of(machine.name)]
        if machine.address(machine.ports.coordinator) in machine.coordinators:
            names.append(coordinator_id_of(machine.name))
        for name in names:
            verdict = await self._ask_own_admin(self._keyring.current, "may-restart", name)
            if not verdict["may_restart"]:
                raise NotYet(verdict["reasons"][0])

    async def _check_applied(self) -> None:
        keyring = self._keyring
        server = look(self._directory.root)
        if server.missing:
            raise StartupError(f"no server runs in {self._directory.root}: start it, and repeat this step")
        if server.addresses[SERVER_KEYRING] != keyring.version:
            raise NotYet("the services are restarting")
        if (await self._announced_versions()).get(self.host) != {keyring.version}:
            raise NotYet("the coordinators have not heard of this machine's secrets")
        has_new_key = await self._has_admin_key(keyring.upcoming or keyring.current)
        if not has_new_key or (keyring.previous and await self._has_admin_key(keyring.previous)):
            raise NotYet("the admin service is reloading its keys")


async def _wait_for(check: Callable[[], Awaitable[None]], timeout_s: float) -> None:
    transient = (NotYet, FlottaError, ServiceError)
    shown = ""

    def show_reason(state: RetryCallState) -> None:
        nonlocal shown
        reason = str(state.outcome and state.outcome.exception())
        if reason != shown:
            shown = reason
            print(f"waiting: {reason}", file=sys.stderr)

    try:
        async for attempt in AsyncRetrying(
            retry=retry_if_exception_type(transient),
            stop=stop_after_delay(timeout_s),
            wait=wait_fixed(POLL_S),
            before_sleep=show_reason,
            reraise=True,
        ):
            with attempt:
                await check()
    except transient as error:
        raise StartupError(f"gave up after {timeout_s:g} s, and the step can be repeated: {error}") from error
