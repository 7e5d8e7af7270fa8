"""What a step of a rotation requires of the other machines, and how it finds out."""

from __future__ import annotations

from datetime import UTC, datetime
from unittest.mock import AsyncMock, Mock

import pytest
from flotta.errors import NotAllowedError
from flotta.local_cluster import SERVER_KEYRING, look, publish
from flotta_proto.flotta.gateways_pb2 import AdminService, GatewayList
from flotta_proto.flotta.machines_pb2 import Machine as Listed
from flotta_proto.flotta.machines_pb2 import MachineList
from flotta_runtime.errors import StartupError
from flotta_server import keyrings, rotation
from flotta_server.cluster_client import ClusterClient
from flotta_server.data_directory import DataDirectory
from flotta_server.options import Options, new_machine
from flotta_server.records import Keyring, NewSecrets

from tests.unit.server.keyring_steps import FINISHED, NEW, OLD, SWITCHED, TRUSTING

OTHER = NewSecrets(replaces=OLD.current.secrets_id, secrets=keyrings.generate_secrets(with_ca=True))


class TwoMachines:
    """db1 applies a step at once. Only its own admin port is open to it."""

    def __init__(self, directory: DataDirectory) -> None:
        self.directory = directory
        self.peers: list[AdminService] = []

    @property
    def keyring(self) -> Keyring:
        return Keyring.read(self.directory.keyring)

    async def step(self, name: str, own: Keyring, peer_versions: list[str | None], new: NewSecrets = NEW) -> None:
        self.peers = [AdminService(address="db2:8089", keyring_version=version) for version in peer_versions]
        self.directory.keyring.write_bytes(own.encode())
        secrets_file = self.directory.root / "secrets"
        secrets_file.write_bytes(new.encode())
        steps = rotation.Rotation(self.directory, timeout_ms=1)
        await (steps.trust(secrets_file) if name == "trust" else getattr(steps, name)())

    async def gateways(self) -> GatewayList:
        return GatewayList(admins=[AdminService(address="db1:8089", keyring_version=self.keyring.version), *self.peers])

    def look(self, root):
        with publish(root, {SERVER_KEYRING: self.keyring.version}):
            return look(root)

    def admin_api(self, url: str, key: str, *_):
        assert url == "https://db1:8089"
        keyring = self.keyring
        if key not in (keyring.current.admin_key, (keyring.upcoming or keyring.current).admin_key):
            raise NotAllowedError("wrong key")
        return Mock(get=Mock(return_value={"may_restart": True}))


@pytest.fixture
def cluster(tmp_path, monkeypatch) -> TwoMachines:
    directory = DataDirectory(tmp_path)
    machine = new_machine(Options(data=tmp_path, host="db1"), None, {})
    directory.machine.write_bytes(machine.encode())
    directory.write_certificates(machine, OLD, datetime.now(UTC))
    machines = TwoMachines(directory)
    listed = [Listed(host="db1"), Listed(host="db2"), Listed(host="db3", state=Listed.RETIRED)]
    monkeypatch.setattr(ClusterClient, "machines", AsyncMock(return_value=MachineList(machines=listed)))
    monkeypatch.setattr(ClusterClient, "gateways", machines.gateways)
    monkeypatch.setattr(ClusterClient, "set_operator_token", AsyncMock())
    monkeypatch.setattr(rotation, "AdminApi", machines.admin_api)
    monkeypatch.setattr(rotation, "look", machines.look)
    monkeypatch.setattr(rotation, "POLL_S", 0)
    return machines


@pytest.mark.parametrize(
    ("step", "own", "peer", "result"),
    [
        ("trust", OLD, OLD, TRUSTING),
        ("switch", TRUSTING, TRUSTING, SWITCHED),
        ("switch", TRUSTING, SWITCHED, SWITCHED),
        ("finish", SWITCHED, SWITCHED, FINISHED),
        ("finish", SWITCHED, FINISHED, FINISHED),
    ],
)
async def test_step_needs_no_admin_port_of_another_machine(cluster, step, own, peer, result):
    await cluster.step(step, own, [peer.version])
    assert cluster.keyring == result


@pytest.mark.parametrize(
    ("step", "own", "peer_versions", "reason"),
    [
        ("switch", TRUSTING, [OLD.version], "db2 has not done `rotate trust`"),
        ("switch", TRUSTING, [keyrings.trust(OLD, OTHER).version, TRUSTING.version], "with the same file"),
        ("switch", TRUSTING, [], "db2 does not respond"),
        ("finish", SWITCHED, [TRUSTING.version], "db2 has not done `rotate switch`"),
        ("trust", TRUSTING, [SWITCHED.version], "db2 has switched to other secrets"),
    ],
    ids=range(5),
)
async def test_refused_step_changes_nothing(cluster, step, own, peer_versions, reason):
    with pytest.raises(StartupError, match=reason):
        await cluster.step(step, own, peer_versions, OTHER)
    assert cluster.keyring == own
