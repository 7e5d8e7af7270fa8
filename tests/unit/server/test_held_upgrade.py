"""A machine's hold, and the mark of its finished upgrade."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack, closing
from datetime import UTC, datetime
from unittest.mock import AsyncMock

import grpc
import pytest
from flotta_cluster.features import FLOOR_RELEASE
from flotta_consensus import identity
from flotta_consensus.levels import LEVEL
from flotta_runtime.errors import StartupError
from flotta_server import held_upgrade, inspection
from flotta_server.app import run_machine
from flotta_server.data_directory import DataDirectory, write
from flotta_server.keyrings import generate_secrets
from flotta_server.options import Options
from flotta_server.records import JoinFile, Keyring, Machine, Ports

from scripts.free_ports import free_address, free_base_port
from tests.harness.cluster.earlier_peers import earlier_peer

MACHINE = Machine(
    name="db1", host="127.0.0.1", ports=Ports(), shards=1, cluster_id="one", coordinators=("127.0.0.1:9001",)
)


@pytest.fixture
def directory(tmp_path):
    """As a release that records no level leaves it."""
    directory = DataDirectory(tmp_path)
    write(directory.machine, MACHINE.encode())
    identity.DataDirectory.open(directory.coordinator, "coordinator-db1").close()
    identity.DataDirectory.open(directory.storage, "node-db1").close()
    return directory


def finish_at(directory, level):
    with closing(identity.DataDirectory.open(directory.storage, "node-db1")) as storage:
        storage.store_levels(level, storage.stored.held_level)


def contents(directory):
    return {path: path.read_bytes() for path in directory.root.rglob("*") if path.is_file()}


def format_of(machine):
    return machine.encode().split(b":")[1]


async def refusal_of(options):
    async with AsyncExitStack() as cleanup:
        with pytest.raises(StartupError) as refused:
            await run_machine(options, {}, cleanup)
    return str(refused.value)


def test_machine_file_keeps_its_format_until_the_upgrade_is_finished(directory):
    assert "flotta upgrade finish" in held_upgrade.hold(directory, MACHINE)
    assert {identity.read_stored(path).held_level for path in (directory.coordinator, directory.storage)} == {LEVEL}
    assert format_of(held_upgrade.with_used_level(directory, MACHINE)) == b"1"
    finish_at(directory, LEVEL)
    finished = held_upgrade.with_used_level(directory, MACHINE)
    write(directory.machine, finished.encode())
    assert format_of(finished) == b"2" and Machine.read(directory.machine) == finished


def test_flag_changes_nothing_in_a_new_or_finished_cluster(directory):
    before = contents(directory)
    assert "the cluster is new" in held_upgrade.hold(directory, MACHINE.model_copy(update={"cluster_id": None}))
    assert contents(directory) == before
    finish_at(directory, LEVEL)
    before = contents(directory)
    assert "no upgrade to hold" in held_upgrade.hold(directory, MACHINE)
    assert contents(directory) == before


async def test_machine_of_a_finished_later_upgrade_is_refused_unchanged(directory):
    finish_at(directory, LEVEL + 1)
    before = contents(directory)
    assert f"to release level {LEVEL + 1} is finished" in await refusal_of(Options(directory.root, setup_only=True))
    assert contents(directory) == before


@pytest.mark.parametrize(
    ("release", "used_level", "step"), [("0.9.0", 0, "stop all machines"), (FLOOR_RELEASE, 30, "flotta upgrade finish")]
)
async def test_machine_neither_starts_nor_joins_below_the_floor(
    directory, tmp_path, monkeypatch, release, used_level, step
):
    monkeypatch.setattr("flotta_consensus.floor_check.release", lambda: "99.0.0")
    monkeypatch.setattr("flotta_consensus.floor_check.ASK_S", 30)
    other = free_address()
    machine = MACHINE.model_copy(update={"coordinators": (other,), "ports": Ports.starting_at(free_base_port())})
    keyring = Keyring(current=generate_secrets(with_ca=True))
    write(directory.machine, machine.encode())
    write(directory.keyring, keyring.encode())
    directory.write_join_file(machine, keyring)
    directory.write_certificates(machine, keyring, datetime.now(UTC))
    files = directory.tls_files(machine)
    tls = grpc.ssl_server_credentials([(files.key_file.read_bytes(), files.cert_file.read_bytes())])
    before = contents(directory)
    async with earlier_peer(other, release, used_level, tls):
        assert step in await refusal_of(Options(directory.root, hold_upgrade=True, setup_only=True))
        (problem,) = (await inspection.check(directory.root, {})).problems
        assert step in str(problem.error)
        assert contents(directory) == before
        joining = Options(tmp_path / "new", join=directory.join_file, host="127.0.0.1", port=free_base_port())
        assert step in await refusal_of(joining)
    assert list(joining.data.iterdir()) == []


async def test_held_machine_can_move(directory, monkeypatch):
    """It cannot finish the upgrade at an address that it has lost."""
    monkeypatch.setattr("flotta_server.move.check_move", AsyncMock(side_effect=StartupError("the move is checked")))
    held_upgrade.hold(directory, MACHINE)
    assert await refusal_of(Options(directory.root, host="127.0.0.2", moved=True)) == "the move is checked"


async def test_older_release_cannot_join_a_finished_cluster(directory, tmp_path):
    keyring = Keyring(current=generate_secrets(with_ca=True))
    directory.write_join_file(MACHINE, keyring)
    assert format_of(JoinFile.read(directory.join_file)) == b"1"
    directory.write_join_file(MACHINE.model_copy(update={"used_level": LEVEL + 1}), keyring)
    assert format_of(JoinFile.read(directory.join_file)) == b"2"
    joining = Options(tmp_path / "new", join=directory.join_file, host="127.0.0.2")
    assert f"uses release level {LEVEL + 1}" in await refusal_of(joining)
    assert list(joining.data.iterdir()) == []


async def test_settings_show_a_stored_hold_until_it_is_finished(directory):
    write(directory.keyring, Keyring(current=generate_secrets(with_ca=True)).encode())
    directory.write_certificates(MACHINE, Keyring.read(directory.keyring), datetime.now(UTC))
    directory.write_admin_keys(Keyring.read(directory.keyring))

    async def hold_of_storage():
        effective = await inspection.effective_settings(directory.root, {})
        return json.loads(inspection.settings_json(effective))["storage"]["hold_upgrade"]

    held_upgrade.hold(directory, MACHINE)
    source = f"stored in {directory.storage} until `flotta upgrade finish`"
    assert await hold_of_storage() == {"value": True, "source": source}
    finish_at(directory, LEVEL)
    assert await hold_of_storage() == {"value": False, "source": "default"}
