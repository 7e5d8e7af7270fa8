"""A server below the floor gets no request, and the error names its release."""

import asyncio

import pytest
from click.testing import CliRunner
from flotta import AsyncClient, Client, UpgradeRequiredError
from flotta_cluster.features import FLOOR_RELEASE

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.earlier_peers import earlier_peer

REFUSAL = f"it runs Flotta 0.9.0, and this client needs {FLOOR_RELEASE} or later"


@pytest.fixture
async def old_server():
    async with earlier_peer("127.0.0.1:0", "0.9.0+s52a814ec") as port:
        yield f"127.0.0.1:{port}"


async def test_calls_and_watches_are_refused(old_server):
    async with AsyncClient(old_server, timeout_ms=60_000) as client:
        with pytest.raises(UpgradeRequiredError, match=f"{old_server}.*{REFUSAL}"):
            await client.put("k", "v")
        with pytest.raises(UpgradeRequiredError, match=REFUSAL):
            async with client.watch("k"):
                pass
    with Client(old_server, timeout_ms=60_000) as blocking, pytest.raises(UpgradeRequiredError, match=REFUSAL):
        await asyncio.to_thread(blocking.get, "k")


async def test_client_fails_over_to_a_supported_gateway(old_server, gateway):
    async with AsyncClient(f"{old_server},{gateway.address}", timeout_ms=60_000) as client:
        await client.put("k", "v")
        assert (await client.get("k")).value == b"v"


@pytest.mark.parametrize("command", [["get", "k"], ["status"]])
async def test_commands_are_refused(old_server, command, tmp_path):
    where = {"FLOTTA_GATEWAY": old_server, "FLOTTA_COORDINATORS": old_server, "FLOTTA_CONFIG": ""}
    where |= {"FLOTTA_DATA": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path)}
    ended = await asyncio.to_thread(CliRunner().invoke, command_line(), [*command, "--timeout", "60s"], env=where)
    assert ended.exit_code == 3
    assert REFUSAL in " ".join(ended.stderr.split())
