"""A grpc-go client writes and reads through the gateway, plain and with its compressors.

Armada's and Regatta's official clients send framed snappy by default; answers come in the encoding of the request.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator

import pytest

from tests.harness.cluster.whole_cluster import running_in_thread
from tests.harness.network.go_client import BUILD_SECONDS, go_client

RUN_SECONDS = 100
pytestmark = [pytest.mark.system, pytest.mark.timeout(BUILD_SECONDS + RUN_SECONDS)]


@pytest.fixture(scope="module")
def gateway(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("cluster")
    with running_in_thread(folder, nodes=1, backup_dir=None) as (loop, cluster):
        loop.run(cluster.create(1, 1))
        assert cluster.gateway is not None
        yield f"127.0.0.1:{cluster.gateway.port}"


@pytest.mark.parametrize("compressor", ["identity", "gzip", "snappy"])
@pytest.mark.parametrize("value_bytes", [300, 1_000_000])
def test_a_go_client_is_served_in_its_own_encoding(gateway: str, compressor: str, value_bytes: int) -> None:
    keys = 2
    ran = subprocess.run(
        [
            str(go_client()),
            f"-address={gateway}",
            f"-compressor={compressor}",
            f"-keys={keys}",
            f"-value-bytes={value_bytes}",
        ],
        capture_output=True,
        text=True,
        timeout=RUN_SECONDS,
    )
    assert ran.returncode == 0, ran.stderr
    outcomes = json.loads(ran.stdout)
    assert outcomes["keys"] == keys
    # Small answers may come plain; the big values, which shrink, come as they were sent.
    if value_bytes > 100_000:
        assert outcomes["encodings"].get(compressor, 0) >= keys, outcomes
    assert set(outcomes["encodings"]) <= {compressor, "identity"}
