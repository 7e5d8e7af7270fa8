"""A certificate without the client usage is rejected only if the coordinators refuse it."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from flotta_runtime.rpc.server import build_server
from flotta_runtime.tls.process_tls import Tls
from flotta_runtime.tls.tls_watch import follow_files

from scripts.free_ports import free_address
from tests.harness.network.certificates import Authority


@pytest.mark.parametrize("mutual", [True, False])
async def test_renewal_without_client_usage_is_rejected_only_with_mutual_tls(tmp_path: Path, mutual: bool) -> None:
    authority = Authority(tmp_path, "ours")
    server_tls = Tls(authority.files(authority.sign("coordinator"), mutual=mutual))
    server = build_server([], listen=free_address(), token="t" * 32, tls=server_tls)
    tls = Tls(authority.files(authority.sign("gateway"), mutual=not mutual))  # its own port says nothing about others
    address = f"127.0.0.1:{await server.start()}"
    authority.sign("gateway", server_only=True)
    following = asyncio.create_task(follow_files(tls, look_ms=5, coordinators=[address]))
    try:
        async with asyncio.timeout(60):
            while not (tls.generation or tls.rejection):  # noqa: ASYNC110 - neither has an event
                await asyncio.sleep(0.01)
    finally:
        following.cancel()
        await server.stop(0)
    assert ("must have clientAuth" in tls.rejection, tls.generation) == ((True, 0) if mutual else (False, 1))
