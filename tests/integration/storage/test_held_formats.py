"""A cluster whose upgrade is held stores nothing that its previous release cannot read.

The same work runs during the hold and after it. Each feature in `tests/releases/stored_formats.txt` must leave a trace
the second time, so a new format cannot pass because the work never reaches it.
"""

from __future__ import annotations

import dataclasses
import json
import re
from contextlib import nullcontext
from functools import partial

import grpc.aio
import pytest
from flotta import IndexField, PreconditionFailedError
from flotta_cluster.features import FLOOR, Feature
from flotta_consensus.levels import LEVEL
from flotta_coordinator import store
from flotta_coordinator.core import codec
from flotta_coordinator.core.transitions import COMMANDS
from flotta_proto.flotta.gateways_pb2 import EndedSessions
from flotta_proto.flotta.txn_pb2 import CommitRequest, Txn
from flotta_proto.flotta.txn_pb2_grpc import TransactionsStub
from flotta_storage import command_registry

from tests.harness.cluster.held_upgrades import finish, held_cluster, is_held
from tests.harness.mirrors.two_sites import Sites, address_of
from tests.harness.waiting import until
from tests.integration.backups.archive_steps import ARCHIVING, quickly  # noqa: F401 - a fixture
from tests.releases.stored_formats import (
    ARCHIVE,
    READABLE,
    field_element,
    later_elements,
    released_elements,
    row_element,
)

SITE = {"nodes": 1, "dead_after_ms": 4_000}  # a new leader ends no operation before that
RELEASED_FILES = re.compile(
    r"(c|node-1)/(lock|flotta\.ballast|checks\.pb(\.new)?|(identity|start|peers|coordinators|roster)\.json(\.new)?"
    r"|(raft|rocks|state|snapshots|incoming|history)/.*)"
    r"|backups/archive/(changes(-\d+T\d+Z){2}-[0-9a-f]+\.log.*|full-\d+T\d+Z-[0-9a-f]+/.*)"
    r"|backups/saved-\w+/(manifest\.json|[\w-]+\.rows)"
)
"""The files of the previous release. Add a later kind only if that release ignores it, and stays correct without it."""


@pytest.fixture
def coordinator_elements(monkeypatch):
    """Collects the elements of the coordinators' entries and rows."""
    seen = set()
    names = {kind: name for name, (kind, _) in COMMANDS.items()}
    to_plain = codec.to_plain
    decode_commands = store.decode_commands

    def encode_noted(value):
        plain = to_plain(value)
        if dataclasses.is_dataclass(value):
            seen.update(field_element(type(value), name) for name in plain)
        return plain

    def decode_noted(payload):
        commands = decode_commands(payload)
        seen.update(f"coordinator:{names[type(command)]}" for command in commands)
        return commands

    monkeypatch.setattr(codec, "to_plain", encode_noted)
    monkeypatch.setattr(store, "decode_commands", decode_noted)
    return seen


def shard_elements(cluster):
    """The commands in the node's Raft log, and the kinds of its rows."""
    log = b"".join(path.read_bytes() for path in (cluster.folder / "node-1/raft").iterdir())
    names = (command.full_name for command in command_registry.COMMANDS)
    commands = {f"command:{name}" for name in names if name.encode() in log}
    views = (replica.machine.view() for replica in cluster.nodes["node-1"].replicas)
    return commands | {row_element(key) for view in views for key, _ in view.scan(b"", None) if key[:1] == b"n"}


def files_of(cluster):
    return [str(path.relative_to(cluster.folder)) for path in cluster.folder.rglob("*") if path.is_file()]


def used_levels(cluster):
    return {json.loads(path.read_text())["used_level"] for path in cluster.folder.glob("*/identity.json")}


async def work(sites, name, *, is_finished=False):
    """Use everything that stores something. Extend this until it reaches a new format."""
    rome = sites.rome
    await rome.leader.stop()
    await rome.start_coordinator()
    client = rome.client
    await until(lambda: client.create_table(name, shards=2, replicas=1, exist_ok=True), retry_on=(Exception,))
    table = client.table(name)

    async def write_two_shards(txn):
        for number in range(8):
            txn.put(f"key-{number}", json.dumps({"number": number}))

    await table.transact(write_two_shards)
    for strict in (False, None, True) if is_finished else (False, None):
        await table.create_index("number", [IndexField("number", int)], strict=strict, exist_ok=True)
    await table.put("brief", "{}", ttl_ms=1)
    await sites.shown(name)
    for shards in (4, 2):
        ended = await rome.ended(await rome.order(f"/admin/tables/{name}/shards", num_shards=shards))
        assert ended["status"] == "DONE", ended
    await table.put("last", "{}")
    await until(lambda: sites.paris.client.table(name).get("last"), retry_on=(Exception,))
    async with client.lock(name):
        await client.queue(name, str).put("job")
    await rome.ended(await rome.order("/admin/backups", directory=f"saved-{name}", tables=[name]))
    copy = {"directory": f"saved-{name}", "tables": [name], "names": {name: f"{name}-copy"}}
    await rome.ended(await rome.order("/admin/restores", **copy))
    site = rome if is_finished else sites.paris  # only the first grant to `anonymous` stores its initial permissions
    grant = {"table": name, "right": "admin"}
    (await site.web.post("/admin/credentials/anonymous/grants", json=grant)).raise_for_status()
    (await rome.web.post("/admin/credentials", json={"name": name})).raise_for_status()
    bound = await rome.web.post(f"/admin/credentials/{name}/bind", json={"identity": f"CN={name}"})
    assert bound.is_success == is_finished, bound.text
    restore = Txn(success=[{"restore": {"key": b"restored", "value": b"{}", "create_time_ms": 1}}])
    async with grpc.aio.insecure_channel(f"127.0.0.1:{rome.gateway.port}") as channel:
        restored = await TransactionsStub(channel).Commit(CommitRequest(table=f"{name}-copy", txn=restore))
    assert restored.succeeded == is_finished, restored.status

    async def add_in_two_shards(txn):
        for number in range(8):
            txn.add(f"counter-{number}")

    counters = client.table(f"{name}-counters")
    await client.create_table(counters.name, shards=2, replicas=1)
    for adding in (partial(counters.transact, add_in_two_shards), partial(counters.increment, "counter-0", max=9)):
        with nullcontext() if is_finished else pytest.raises(PreconditionFailedError, match="upgrade finish"):
            await adding()
    await counters.put("asks for the default TTL", "1")
    for retaining in (
        partial(counters.put, "until", "1", expire_at=4_000_000_000_000),
        partial(counters.put, "until", "2", keep_expiry=True),
        partial(counters.put_many, dict.fromkeys("abcd", "1"), expire_at=4_000_000_000_000),
        partial(counters.touch, "until", expire_at=4_000_000_000_000),
        partial(client.set_table_options, counters.name, default_ttl_ms=3_600_000),
        partial(client.create_table, f"{name}-events", replicas=1, default_ttl_ms=3_600_000),
    ):
        with nullcontext() if is_finished else pytest.raises(PreconditionFailedError, match="upgrade finish"):
            await retaining()
    await client.set_table_options(f"{name}-copy", read_only=True)
    await client.drop_table(f"{name}-copy")
    await rome.admin.context.coordinators.merge_ended_sessions(EndedSessions(started_ms={name: 1}))
    await until(lambda: any((rome.backup_dir / "archive").glob("full-*/manifest.json")))


async def test_held_cluster_stores_only_what_the_previous_release_reads(tmp_path, coordinator_elements):
    later = later_elements()
    readable = released_elements() | {element for element, text in later.items() if text.startswith(READABLE)}
    archiving = {"backup_dir": tmp_path / "rome/backups", "of_admin": ARCHIVING}
    async with held_cluster(tmp_path / "rome", **SITE, **archiving) as rome:
        follows = {"mirror_source": (address_of(rome),)}
        async with held_cluster(tmp_path / "paris", **SITE, backup_dir=None, of_gateway=follows) as paris:
            sites = Sites(rome, paris)

            def stored():
                return coordinator_elements | shard_elements(rome) | shard_elements(paris)

            await work(sites, "held")
            assert stored() - readable == set()
            for site in sites:
                assert [name for name in files_of(site) if not RELEASED_FILES.fullmatch(name)] == []
                assert used_levels(site) == {FLOOR} and await is_held(site)

            for site in sites:
                await finish(site)
                assert used_levels(site) == {LEVEL} and not await is_held(site)
            await work(sites, "finished", is_finished=True)
            reachable = (text for element, text in later.items() if not element.startswith(ARCHIVE))  # need a rollback
            gated = {Feature[text] for text in reachable if not text.startswith(READABLE)}
            assert {Feature[later[element]] for element in stored() - readable} == gated
