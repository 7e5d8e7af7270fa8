"""One cluster of processes for all tests of this folder: 3 coordinators, 3 nodes, 2 shards of 2 replicas, and a
gateway.

At the end no process may have logged an error or a traceback: bad input is the caller's mistake, not a server fault.
"""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.clock_steps import ClockSteps
from tests.harness.cluster.conformance_support import Endpoints
from tests.harness.cluster.process_cluster import ProcessCluster, until

SURPRISES = ('"level": "error"', '"level": "critical"', "Traceback")
SKEW_MS_MAX = 500


@pytest.fixture(scope="package")
def clock_steps() -> ClockSteps:
    """Since before the cluster started."""
    return ClockSteps()


@pytest.fixture(scope="package")
def endpoints(tmp_path_factory: pytest.TempPathFactory, clock_steps: ClockSteps) -> Iterator[Endpoints]:
    folder = Path(tmp_path_factory.mktemp("conformance"))
    cluster = ProcessCluster(folder, shards=2, gateways=1)
    cluster.environment["RF"] = "2"  # so that there is a node that is no replica
    endpoints: Endpoints | None = None
    try:
        asyncio.run(cluster.start())
        asyncio.run(cluster.bootstrap())
        asyncio.run(until(cluster.digests, "all nodes serve, also the one without replicas"))
        endpoints = Endpoints(cluster)
        yield endpoints
    except BaseException:
        print(cluster.tails())
        raise
    finally:
        if endpoints is not None:
            endpoints.close()
        asyncio.run(cluster.command("stop"))
    lines = [line for log in (cluster.folder / "logs").glob("*.log") for line in log.read_text().splitlines()]
    surprised = [line for line in lines if any(word in line for word in SURPRISES)]
    if abs(clock_steps.total_ms()) > SKEW_MS_MAX:  # the nodes are right to report that
        surprised = [line for line in surprised if '"ahead_of_peers_ms"' not in line]
    assert lines and not surprised, surprised[:3]
