"""Clients of the cluster simulation that watch the default table, from any gateway, and go on from their positions.

Each has a copy of the rows, which must equal the table in the end. What they were told is compared with the log:
between two positions of a watch lie exactly the changes that the log has there, each once, whole and in order. Some
positions that are sent were never told, and a credential is deleted while it watches. Watchers often wait for the
key limit of that credential, or for memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NoReturn
from unittest.mock import patch

import grpc.aio
from flotta_cluster.errors import ServiceError, Unauthenticated
from flotta_cluster.grpc_errors import from_rpc_error
from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_coordinator.core.state import Shard
from flotta_embedded.testing import SimEngine
from flotta_embedded.testing.checkers import CommittedLog, SafetyViolation
from flotta_embedded.testing.clock import stream
from flotta_embedded.testing.observed import members_of_bytes
from flotta_embedded.testing.outsider import Outsider
from flotta_embedded.testing.rpc import SimChannel, sim_dial
from flotta_gateway.dispatch import reply_memory
from flotta_gateway.watches import watcher
from flotta_proto.flotta import access_pb2
from flotta_proto.flotta.access_pb2_grpc import AccessStub
from flotta_proto.flotta.watch_pb2 import WatchRequest
from flotta_proto.flotta.watch_pb2_grpc import WatchesStub
from flotta_replica.machine import Machine
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_runtime.security.credentials import digest_of
from flotta_storage.command_registry import new_registry
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.rows import header_of, value_of
from flotta_storage.replicas.replica_table import Replica
from shard_sim.watches import owned_rows
from watch_client import Residue, WatchCopy

if TYPE_CHECKING:
    from cluster_sim.gateway import GatewayProcess
    from cluster_sim.world import Cluster

WATCHERS = 3
REVOKED_MS = 2_500  # a gateway that knows of a deleted credential ends its watches by then
SMALL_WAITING_BYTES = 300
SMALL_MEMORY_BYTES = 100
KEYS_PER_S = (0, 2, 20)  # limits of the credential; 0: none
EXPECTED = ("UNAVAILABLE", "CONNECTION_LOST", "UNAUTHENTICATED", "PERMISSION_DENIED", "RATE_LIMITED")
Rows = dict[bytes, tuple[bytes, int]]


@contextmanager
def slow_readers() -> Iterator[None]:
    """There is no flow control here. So watchers count as slow, and memory as full, after a few changes."""
    with (
        patch.object(watcher, "WAITING_BYTES_MAX", SMALL_WAITING_BYTES),
        patch.object(reply_memory, "SMALL_LIMIT_BYTES", SMALL_MEMORY_BYTES),
    ):
        yield


def _fail(text: str) -> NoReturn:
    raise SafetyViolation(f"a watch: {text}")


@dataclass
class Told:
    """What one stream told of a shard: all changes after `after`, up to `upto`."""

    after: int
    upto: int
    changes: dict[int, dict[bytes, tuple[bytes, int] | None]] = field(default_factory=dict)


class WatchClient:
    def __init__(self, cluster: Cluster, outsider: Outsider, number: int) -> None:
        self.copy: WatchCopy | None = None
        self.told: list[tuple[Residue, Told]] = []
        self.token = f"watcher-{number}" if number == 1 else ""
        self._cluster = cluster
        self._outsider = outsider
        self._rng = stream(cluster.world.seed, f"cluster/watches/{number}")
        self._kept: WatchCopy | None = None  # an earlier state, to go on from
        self._stopped = False
        cluster.spawn(outsider, self._run())

    def stop(self) -> None:
        """Watch on from here, without a credential."""
        self._stopped, self.token = True, ""

    async def _run(self) -> None:
        rng, count = self._rng, self._cluster.world.transcript.count
        while True:
            await asyncio.sleep(rng.random() * 0.3)
            if self.copy is not None and not self._stopped:
                if rng.random() < 0.1:
                    await self._send_future(self.copy)
                if rng.random() < 0.3:
                    self.copy, self._kept = self._kept or self.copy, deepcopy(self.copy)
            error = await self._watch(rng.expovariate(1 / 3.0) if not self._stopped else 3_600)
            if error is not None:
                count(f"watches_ended_{error.name.lower()}")
                if error.name == "COMPACTED":
                    self.copy = self._kept = None
                elif error.name not in EXPECTED:
                    _fail(f"it ended with {error.name}: {error.message}")

    async def _send_future(self, copy: WatchCopy) -> None:
        """A position that was never told must not pass for another one."""
        request = WatchRequest(after=copy.position)
        self._rng.choice(request.after.shards).revision += 1 << 40
        call = self._call(self._rng.choice(self._cluster.gateways), request)
        try:
            await self._reading(call.read(), 2.0)
        except ServiceError as error:
            self._cluster.world.transcript.count("future_positions_refused", error.name == "COMPACTED")
        except TimeoutError:
            pass
        else:
            _fail("a gateway goes on from a position of the future")
        finally:
            call.cancel()

    def _call(self, gateway: GatewayProcess, request: WatchRequest) -> Any:
        channel: Any = SimChannel(self._cluster.wires, self._outsider, gateway.address, None)
        metadata = (("authorization", f"Bearer {self.token}"),) if self.token else ()
        return WatchesStub(channel).Watch(request, metadata=metadata)

    async def _reading(self, read: Any, timeout_s: float) -> Any:
        try:
            async with asyncio.timeout(timeout_s):
                return await read
        except grpc.aio.AioRpcError as error:
            raise from_rpc_error(error) from error

    async def _watch(self, seconds: float) -> ServiceError | None:
        """Follow one stream for a while. Returns the error that has ended it."""
        copy, fresh = self.copy, WatchCopy(_fail)
        request = WatchRequest(present=copy is None)
        if copy is not None:
            copy.begin()
            request.after.CopyFrom(copy.position)  # type: ignore[arg-type]  # it is kept only with a position
        gateway = self._rng.choice(self._cluster.gateways)
        call = self._call(gateway, request)
        following = copy or fresh
        parts: dict[Residue, Told] = {}
        until_us = self._cluster.world.scheduler.now_us + int(seconds * 1e6)
        began, revoked_us = gateway.incarnation, 0
        try:
            while (left_us := until_us - self._cluster.world.scheduler.now_us) > 0:
                response = await self._reading(call.read(), left_us / 1e6)
                if self.token and gateway.incarnation == began:
                    revoked_us = self._check_credential(gateway, revoked_us)
                known = following.revisions()
                changes = following.take(response)
                for change in changes:
                    if change.revision:
                        part = parts[change.shard_index, change.shard_count]
                        part.changes[change.revision] = {
                            row.key: None if row.deleted else (row.value, row.version) for row in change.rows
                        }
                for residue, revision in following.revisions().items():
                    parts.setdefault(residue, Told(known.get(residue, revision), revision)).upto = revision
                if following.position is not None:
                    self.copy = following
                self._cluster.world.transcript.count("changes_watched", len(changes))
        except ServiceError as error:
            return error
        except TimeoutError:
            return None
        finally:
            call.cancel()
            self.told += parts.items()
        return None

    def _check_credential(self, gateway: GatewayProcess, revoked_us: int) -> int:
        """Since when this gateway knows that the credential was deleted; 0: it does not."""
        now_us, credentials = self._cluster.world.scheduler.now_us, gateway.credentials
        try:
            if credentials is not None:
                credentials.holder(f"Bearer {self.token}")
            return 0
        except Unauthenticated:
            if revoked_us and now_us - revoked_us > REVOKED_MS * 1_000:
                _fail("a deleted credential still watches")
            return revoked_us or now_us


class WatchClients:
    """All of them, and an operator who creates and deletes the credential of one."""

    def __init__(self, cluster: Cluster, outsider: Outsider) -> None:
        self._cluster = cluster
        self._outsider = outsider
        self._stopped = False
        count = WATCHERS if cluster.profile.watches else 0
        self._clients = [WatchClient(cluster, outsider, number) for number in range(1, count + 1)]
        if self._clients:
            cluster.spawn(outsider, self._change_credentials())

    def stop(self) -> None:
        self._stopped = True
        for client in self._clients:
            client.stop()

    async def _change_credentials(self) -> None:
        rng = stream(self._cluster.world.seed, "cluster/watches/credentials")
        await self._order("Create", access_pb2.CreateRequest(name="other", digest=digest_of("other"), by="sim"))
        while not self._stopped:
            digest = digest_of(self._clients[0].token)
            await self._order("Create", access_pb2.CreateRequest(name="watcher", digest=digest, by="sim"))
            grant = access_pb2.Grant(scope=access_pb2.ALL_TABLES, right=access_pb2.READ, keys=rng.choice(KEYS_PER_S))
            await self._order("Grant", access_pb2.GrantRequest(name="watcher", grant=grant, by="sim"))
            await asyncio.sleep(1 + rng.random() * 5)
            await self._order("Drop", access_pb2.DropRequest(name="watcher", by="sim"))
            await asyncio.sleep(rng.random() * 5)

    async def _order(self, method: str, request: Any) -> None:
        link = CoordinatorLink(self._cluster.coordinator_addresses, sim_dial(self._cluster.wires, self._outsider))
        try:
            await link.call(AccessStub, lambda stub: getattr(stub, method), request, timeout_ms=1_500)
            self._cluster.world.transcript.count("credentials_changed")
        except ServiceError as error:
            self._cluster.world.transcript.note("watches", f"{method}: {error.message}"[:140])

    def behind(self, rows: Rows) -> str:
        """Which watcher has other rows than these; empty if all have the same."""
        for number, client in enumerate(self._clients, 1):
            found = client.copy.rows if client.copy is not None else None
            if found != rows:
                return f"watcher {number} has {found}, the table has {rows}"
        return ""

    def check(self, shard: Shard, log: CommittedLog) -> None:
        """Compare what was told of a shard with its log, up to its first split."""
        residue = (shard.shard_index, self._cluster.profile.shards)
        told = [part for client in self._clients for known, part in client.told if known == residue]
        if not told:
            return
        changes = changes_of(shard, residue, log)
        for part in told:
            expected = {revision: rows for revision, rows in changes.items() if part.after < revision <= part.upto}
            if list(part.changes.items()) != list(expected.items()):
                _fail(f"{shard.shard_id} after {part.after} up to {part.upto}: {part.changes}, by the log {expected}")
            self._cluster.world.transcript.count("watches_compared")


def changes_of(shard: Shard, residue: Residue, log: CommittedLog) -> dict[int, dict[bytes, tuple[bytes, int] | None]]:
    """What each entry changed, by revision: the rows before and after it differ."""
    voters = Members(tuple(sorted(replica.replica_id for replica in shard.birth)))
    rows = new_shard_rows(shard.shard_id, DEFAULT_TABLE, *residue)
    machine = Machine.create(
        SimEngine(), "g", new_registry(), members=voters, rows=rows, revision_base=shard.revision_base
    )
    replica = Replica(shard.shard_id, shard.group_id, voters.voters[0], machine)
    changes, before = {}, owned_rows(replica)
    for applied in log.in_order(2):
        is_conf = applied.kind == EntryKind.CONF
        members = members_of_bytes(applied.payload) if is_conf else None
        payload = b"" if is_conf else applied.payload
        machine.apply_many([LogEntry(applied.index, applied.term, EntryKind(applied.kind), payload, members)])
        state = replica.state()
        if state is None or state.shard_count != residue[1]:
            break
        after = owned_rows(replica)
        changed = {
            key: after.get(key) for key in sorted(before.keys() | after.keys()) if before.get(key) != after.get(key)
        }
        if changed:
            changes[replica.applied_revision()] = {
                key: None if row is None else (value_of(row), header_of(row).version) for key, row in changed.items()
            }
        before = after
    return changes


def stored_rows(cluster: Cluster) -> Rows:
    """The rows of the default table at the leaders of its shards."""
    found: Rows = {}
    for shard in cluster.map_rules.newest.shards.values():
        if shard.table == DEFAULT_TABLE:
            node = next(node for node in cluster.storages if node.name == shard.leader)
            replica = node.table.of_group(shard.group_id)
            if replica is not None:
                view = replica.machine.view().scan(keys.DATA_PREFIX, keys.DATA_END)
                found |= {key[1:]: (value_of(row), header_of(row).version) for key, row in view}
    return found
