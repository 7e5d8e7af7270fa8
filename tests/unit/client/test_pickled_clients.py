"""Clients that are pickled for other processes."""

import asyncio
import pickle
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import pytest
from flotta import AsyncClient, Client, FlottaError, TlsFiles, UnavailableError, primatomic
from flotta._core.arguments import auth_metadata

from tests.harness.network.certificates import Authority

pytestmark = pytest.mark.slow


def copied(client):
    return pickle.loads(pickle.dumps(client))


async def test_a_spawned_process_uses_the_client_that_it_is_given(gateway):
    with Client(gateway.address) as client:
        await asyncio.to_thread(client.put, "k", "1")

        def beside():
            with ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool:
                pool.submit(client.put, "k", "2").result(60)
                return pool.submit(client.get, "k").result(60)

        assert (await asyncio.to_thread(beside)).value == b"2"
        assert (await asyncio.to_thread(client.get, "k")).value == b"2"
    assert len(gateway.peers) == 2


async def test_copy_keeps_settings_and_opens_its_own_connections(gateway):
    async with AsyncClient(gateway.address, timeout_ms=300, idempotent_writes=False) as client:
        await client.put("k", "1")
        copy, table = copied((client, client.table("other")))
        assert (copy._calls.timeout_ms, copy._calls.ids, table._calls.table) == (300, None, "other")
        async with copy:
            assert (await copy.get("k")).value == b"1"
        assert (await client.get("k")).value == b"1"
    with pytest.raises(UnavailableError, match="the client is closed"):
        await copied(client).get("k")


def test_a_copy_reads_tokens_and_certificates_itself(monkeypatch, tmp_path):
    monkeypatch.delenv("FLOTTA_TOKEN", raising=False)
    monkeypatch.setenv("FLOTTA_TOKEN_FILE", str(tmp_path / "token"))
    (tmp_path / "token").write_text("first")
    client = Client("localhost", tls=TlsFiles(ca_file=Authority(tmp_path).cert))
    data = pickle.dumps(client)
    (tmp_path / "token").write_text("second")
    gateways = pickle.loads(data)._calls.cluster
    assert auth_metadata(gateways._token) == (("authorization", "Bearer second"),)
    assert gateways._channels.tls.dials


def test_a_copy_has_none_of_the_locks(monkeypatch):
    client = primatomic.Client("127.0.0.1:1", timeout_ms=300)
    client._here()
    assert client._heartbeats and not copied(client)._heartbeats


def test_errors_can_be_pickled():
    assert copied(FlottaError("why", shard_id="t1-0")).shard_id == "t1-0"
