"""A cluster that requires mutual TLS.

Under load, the CA is rotated as an operator would: trust both CAs, reissue every certificate from the new one, then
drop the old one. No call fails, although new connections are opened throughout. At the end, the old certificate is
rejected.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from pathlib import Path

import grpc
import grpc.aio
import pytest
from click.testing import CliRunner
from flotta import AsyncClient, InvalidArgumentError, UnavailableError
from flotta_cluster.tables.first_shards import live_nodes
from flotta_proto.kvdb import gateway_pb2
from flotta_runtime.tls.process_tls import Tls, TlsFiles

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.load import PATIENT_S, Load, acks_grow, under_load
from tests.harness.cluster.process_cluster import Client, ProcessCluster, replicas_equal, running, until
from tests.harness.network import certificates
from tests.harness.network.certificates import Authority, Pair

KEYS = [b"tls-%d" % number for number in range(2)]
REPLACED = "TLS files replaced"
RECONNECT_PAUSE_S = 0.2  # a handshake costs all sides much: others need the machine as well


class Rotation:
    """The files of all processes, and the two authorities they come from in turn."""

    def __init__(self, folder: Path) -> None:
        self.old, self.new = Authority(folder / "old", "old-ca"), Authority(folder / "new", "new-ca")
        self.pair = Pair(folder / "process.pem", folder / "process.key")
        self.trusted = folder / "ca.pem"
        certificates.replace(self.pair, self.old.sign("process"))
        self.trust(self.old)
        self.files = TlsFiles(self.pair.cert, self.pair.key, self.trusted, self.trusted)

    def trust(self, *authorities: Authority) -> None:
        fresh = self.trusted.with_suffix(".new")
        fresh.write_bytes(b"".join(authority.cert.read_bytes() for authority in authorities))
        fresh.replace(self.trusted)

    def shows(self, authority: Authority, *, trusts: Authority | None = None) -> TlsFiles:
        """The files of another client, with a certificate from this CA."""
        pair = authority.sign("somebody")
        return TlsFiles(pair.cert, pair.key, None, (trusts or authority).cert)


def refreshed(cluster: ProcessCluster, times: int) -> bool:
    """Whether every process has said that often that it took replaced files. RuntimeError names those that have not."""
    if late := [name for name in cluster.members() if cluster.log(name).count(REPLACED) < times]:
        raise RuntimeError(f"not {', '.join(late)}")
    return True


async def put_once(cluster: ProcessCluster, number: int, files: TlsFiles) -> None:
    """Over a connection of its own. AioRpcError where it cannot be made."""
    client = Client(cluster.gateway_address(1 + number % 2), Tls(files))
    try:
        reply = await client.put(b"fresh-%d" % number, b"value")
        assert reply.status.code == gateway_pb2.Status.OK, reply.status
    finally:
        await client.close()


async def keep_reconnecting(cluster: ProcessCluster, files: TlsFiles, stopping: asyncio.Event) -> int:
    """New connections, one after the other, with the files of that moment."""
    writes = 0
    while not stopping.is_set():
        await put_once(cluster, writes, files)
        writes += 1
        await asyncio.sleep(RECONNECT_PAUSE_S)
    return writes


async def read_by_command(cluster: ProcessCluster, key: str) -> str:
    """`flotta get` in a process of its own, which finds its files in the same variables as the services."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "flotta", "get", key),
        env={**cluster.environment, "FLOTTA_GATEWAY": cluster.gateway_address()},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await asyncio.wait_for(process.communicate(), 60)
    assert process.returncode == 0, output
    return output.decode()


async def command_output(cluster: ProcessCluster, *words: str) -> str:
    """What another command says. These have a parser that reads the variables, and need no process."""
    variables = {name: value for name, value in cluster.environment.items() if name.startswith("FLOTTA_")}
    ended = await asyncio.to_thread(CliRunner(env=variables).invoke, command_line(), list(words))
    assert ended.exit_code == 0, ended.output
    return ended.output


async def operators_get_in(cluster: ProcessCluster) -> None:
    assert await read_by_command(cluster, "greeting") == "hello\n"
    coordinator = f"127.0.0.1:{cluster.coordinator_port}"
    answer = await command_output(cluster, "nodes", "--coordinators", coordinator)
    assert answer.count("ALIVE") == 3, answer
    key_file = str(cluster.folder / "data" / "admin-api-key")
    admin = ("--admin", f"https://127.0.0.1:{cluster.admin_port}", "--admin-key-file", key_file)
    answer = await command_output(cluster, "why", "shard-0", *admin)
    assert answer.startswith("shard-0 is "), answer


async def test_certificate_rotation_under_load_fails_no_calls(tmp_path: Path) -> None:
    rotation = Rotation(tmp_path / "tls")
    async with running(tmp_path / "cluster", shards=1, gateways=2, tls=rotation.files) as cluster:
        async with AsyncClient(cluster.gateway_address(), tls=rotation.files, timeout_ms=60_000) as client:
            await client.put("greeting", "hello")
        await operators_get_in(cluster)
        await check_untrusted_refused(cluster, rotation)

        addresses = [cluster.gateway_address(1), cluster.gateway_address(2)]
        load = Load(addresses, list(KEYS), tls=Tls(rotation.files), timeout_s=PATIENT_S)
        stopping = asyncio.Event()
        async with under_load(load):
            reconnecting = asyncio.create_task(keep_reconnecting(cluster, rotation.files, stopping))
            await acks_grow(load, list(KEYS))
            for step, replace in enumerate(
                (
                    lambda: rotation.trust(rotation.old, rotation.new),
                    lambda: certificates.replace(rotation.pair, rotation.new.sign("process")),
                    lambda: rotation.trust(rotation.new),
                ),
                start=1,
            ):
                replace()

                async def taken(step: int = step) -> bool:
                    return refreshed(cluster, step)

                await until(taken, f"step {step} is taken by every process")
                await acks_grow(load, list(KEYS))
            stopping.set()
            assert await reconnecting > 0
        assert load.failures == []
        with pytest.raises(grpc.aio.AioRpcError):
            await put_once(cluster, 0, rotation.shows(rotation.old, trusts=rotation.new))
        await put_once(cluster, 0, rotation.shows(rotation.new))

        # A process that starts now, and its clients, can use only the new files.
        cluster.kill("node-1", "coordinator-1", "coordinator-2", "coordinator-3", "gateway")
        await cluster.command("start")
        await until(lambda: all_nodes_are_heard(cluster), "every node reaches the restarted coordinators")
        fresh = Load(addresses, list(KEYS), load.records, tls=Tls(rotation.files))
        async with under_load(fresh):
            await acks_grow(fresh, list(KEYS))
        await fresh.verify(cluster.gateway_address(1))
        cluster.tls = Tls(rotation.files)
        await replicas_equal(cluster)


async def all_nodes_are_heard(cluster: ProcessCluster) -> bool:
    """By the coordinator that leads now."""
    status, nodes = await cluster.admin("GET", "/admin/nodes")
    return status == 200 and len(live_nodes(nodes)) == len(nodes) == 3


async def check_untrusted_refused(cluster: ProcessCluster, rotation: Rotation) -> None:
    """By every door, with words that help; and through the SDK."""
    trusted, untrusted = rotation.shows(rotation.old), rotation.shows(rotation.new)
    nothing_to_show = TlsFiles(ca_file=rotation.old.cert)
    imposter = TlsFiles(untrusted.cert_file, untrusted.key_file, None, rotation.old.cert)
    key = "greeting"
    address = cluster.gateway_address()
    async with AsyncClient(address, tls=trusted) as client:
        entry = await client.get(key)
        assert entry is not None and entry.value == b"hello"
    wrong = {
        None: "tls_ca_file is not set",
        nothing_to_show: "tls_cert_file is not set",
        imposter: "trust the CA that signed our tls_cert_file",
        untrusted: "CERTIFICATE_VERIFY_FAILED",
    }

    async def is_refused(files: TlsFiles | None, words: str) -> None:
        async with AsyncClient(address, tls=files, timeout_ms=1_000) as client:

            async def error_has_reason() -> bool:
                """On a busy machine the time may be over before a handshake is."""
                with pytest.raises(UnavailableError) as refused:
                    await client.get(key)
                if words not in str(refused.value):
                    raise RuntimeError(refused.value)
                return True

            await until(error_has_reason, f"an untrusted client gets {words!r}")

    await asyncio.gather(*(is_refused(files, words) for files, words in wrong.items()))
    with pytest.raises(InvalidArgumentError, match=r"tls_ca_file .* cannot be read"):
        AsyncClient(address, tls=TlsFiles(ca_file=Path("/absent")))
    for port in (cluster.coordinator_port, cluster.node_port):
        channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}")
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=60)
        assert refused.value.code() is grpc.StatusCode.UNAVAILABLE
        await channel.close()


async def test_member_with_unusable_files_fails_to_start_with_a_reason(tmp_path: Path) -> None:
    rotation = Rotation(tmp_path / "tls")
    cluster = ProcessCluster(tmp_path / "cluster", tls=rotation.files)
    shutil.copy(rotation.new.sign("other").key, rotation.pair.key)
    try:
        with pytest.raises(RuntimeError, match=r"tls_key_file .* is not the key of tls_cert_file"):
            await cluster.command("start", "coordinator-1")
    finally:
        await cluster.command("stop")
    assert os.listdir(cluster.folder / "data" / "pids") == []
