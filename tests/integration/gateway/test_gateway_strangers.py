"""A gateway that is open to the whole network reports that in its log and in `flotta status`, wherever that runs."""

from __future__ import annotations

import asyncio

import pytest
from flotta.command_line.overview import gather
from flotta_cluster.health.health_call import PROBLEM, REMARK
from flotta_gateway.app import start
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta.access_pb2 import AccessState, Credential
from flotta_runtime.rpc.server import GrpcServer

from tests.harness.gateway.fake_cluster import FakeCluster
from tests.harness.gateway.fake_node import TOKEN
from tests.harness.network.certificates import Authority
from tests.harness.waiting import until


async def test_open_gateway_reports_its_exposure(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    settings = GatewaySettings(
        listen="0.0.0.0:0",
        http_listen="127.0.0.1:0",
        coordinators=(cluster.coordinator.address,),
        internal_token=TOKEN,
        stop_timeout_ms=500,
    )
    gateway = await start(settings)
    try:
        overview = await gather([f"127.0.0.1:{gateway.port}"], [cluster.coordinator.address], 10_000)
    finally:
        await gateway.stop()
    warning = f"anyone who reaches 0.0.0.0:{gateway.port} can read and write all keys, unless credentials forbid it"
    assert [warning in remark for remark in overview.remarks] == [True]
    log = capsys.readouterr().err
    assert "open to unauthenticated clients" in log and warning in log


@pytest.mark.parametrize("is_open", [True, False])
async def test_tls_gateway_warns_only_if_anonymous_may_write(cluster, capsys, tmp_path, monkeypatch, is_open):
    reports = []
    monkeypatch.setattr("flotta_gateway.app.REMARK_S", 0.01)
    monkeypatch.setattr(GrpcServer, "report", lambda _, trailer, text: reports.append((trailer, text)))
    authority = Authority(tmp_path)
    pair = authority.sign("server")
    settings = GatewaySettings(
        listen="0.0.0.0:0",
        http_listen="127.0.0.1:0",
        coordinators=(cluster.coordinator.address,),  # it has no TLS, so only the test supplies credentials
        internal_token=TOKEN,
        stop_timeout_ms=500,
        tls_cert_file=pair.cert,
        tls_key_file=pair.key,
        tls_ca_file=authority.cert,
    )
    gateway = await start(settings)
    try:
        await until(lambda: reports.count((PROBLEM, "")) > 1, "a round of remarks without credentials")
        assert not any(text for trailer, text in reports if trailer == REMARK)
        state = AccessState(credentials=[] if is_open else [Credential(name="anonymous")])
        gateway.core.dispatcher.permissions.credentials.take(state)
        await until(lambda: not any(task.get_name().endswith(".exposure") for task in asyncio.all_tasks()), "the check")
    finally:
        await gateway.stop()
    assert ("set tls_client_ca_file" in capsys.readouterr().err) == is_open
