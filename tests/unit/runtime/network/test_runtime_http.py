"""The small HTTP endpoint of every service."""

from __future__ import annotations

import asyncio

import httpx
import pytest
from flotta_runtime.config.settings import TokenSettings
from flotta_runtime.errors import StartupError
from flotta_runtime.monitoring.metrics import Metrics
from flotta_runtime.release import release
from flotta_runtime.security.metrics_access import MetricsAccess
from flotta_runtime.web.server import status_app, status_server


async def test_metrics_need_their_token_but_probes_do_not() -> None:
    app = status_app(Metrics("unit", "n-1"), lambda: (True, "serving"), MetricsAccess("secret", is_open=True))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://unit") as client:
        for presented in (None, "", "Bearer", "Bearer other", "Basic secret"):
            refused = await client.get("/metrics", headers={} if presented is None else {"Authorization": presented})
            assert (refused.status_code, refused.headers["www-authenticate"]) == (401, "Bearer")
            assert "flotta_" not in refused.text
        assert "flotta_ready" in (await client.get("/metrics", headers={"Authorization": "Bearer secret"})).text
        assert [(await client.get(path)).status_code for path in ("/livez", "/readyz", "/healthz")] == [200] * 3


@pytest.mark.parametrize(
    ("listen", "allow_anonymous", "is_served"),
    [("127.0.0.1:17000", False, True), ("0.0.0.0:17000", False, False), ("0.0.0.0:17000", True, True)],
)
def test_metrics_without_a_token_are_closed_beyond_loopback(listen, allow_anonymous, is_served) -> None:
    access = TokenSettings(internal_token="internal", allow_anonymous=allow_anonymous).metrics_access(listen)
    for headers in ([], [(b"authorization", b"Bearer ")], [(b"authorization", b"Bearer internal")]):
        refusal = access.refusal(headers)
        assert refusal == "" if is_served else "metrics_token_file" in refusal and "allow_anonymous" in refusal


async def test_live_ready_and_metrics() -> None:
    metrics = Metrics("unit", "n-1")
    metrics.counter("unit_things_total", "Things.").inc(3)
    state = (False, "shard-3 has no leader")
    server = status_server(metrics, lambda: state, "127.0.0.1:0")
    port = await server.start()
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}", trust_env=False) as client:
        assert (await client.get("/livez")).status_code == 200
        answer = await client.get("/readyz")
        assert answer.status_code == 503
        assert answer.json() == {
            "status": "unavailable",
            "reason": "shard-3 has no leader",
            "release": release(),
        }
        assert "flotta_ready 0.0" in (await client.get("/metrics")).text.splitlines()
        state = (True, "serving")
        assert (await client.get("/readyz")).status_code == 200
        text = (await client.get("/metrics")).text
        assert "unit_things_total 3.0" in text
        assert "flotta_ready 1.0" in text.splitlines()
        assert 'flotta_service_info{node="n-1",service="unit"} 1.0' in text
        assert (await client.get("/other")).status_code == 404
        refused = await client.post("/livez")
        assert refused.status_code == 405
        assert refused.headers["allow"] == "GET, HEAD"
        assert (await client.head("/livez")).text == ""
    second = status_server(metrics, lambda: state, f"127.0.0.1:{port}")
    with pytest.raises(StartupError, match=f"127.0.0.1:{port}"):
        await second.start()
    await server.stop()
    await server.stop()


async def test_bound_port_is_logged(capsys: pytest.CaptureFixture[str]) -> None:
    server = status_server(Metrics("unit"), lambda: (True, ""), "127.0.0.1:0")
    port = await server.start()
    await server.stop()
    assert f"127.0.0.1:{port}" in capsys.readouterr().err


async def test_tasks_of_the_scraped_loop_are_counted() -> None:
    metrics = Metrics("unit")

    def counted() -> float:
        samples = metrics.registry.get_sample_value("flotta_asyncio_tasks")
        assert samples is not None
        return samples

    before, gate = counted(), asyncio.Event()
    waiting = [asyncio.create_task(gate.wait()) for _ in range(3)]
    assert counted() == before + 3
    gate.set()
    await asyncio.gather(*waiting)
    assert counted() == before
    assert await asyncio.to_thread(counted) == 0
