"""Fixtures for the `conftest.py` of folders whose tests run services in their own process.

These tests start hundreds of clusters and then mostly wait, so their CPU time goes into starts and into timers that
find nothing to do. A test that depends on one of these timers shortens it again. tests/e2e runs with the real values.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
from flotta_consensus import group_host
from flotta_consensus.opening import OpenedLog, open_replicas

SEGMENT_BYTES = 1 << 20  # a log segment is filled with zeros when it is created, and read whole at each restart
PERIODS = {
    "flotta_consensus.link_transport._CLOCKS_SECONDS": 1.0,
    "flotta_gateway.dispatch.open_calls.TICK_MS": 50,
    "flotta_runtime.process.disk_watch.LOOK_MS": 3_000,
}


def _open_with_small_segments(
    data_dir: Any, node_num: int, machines: Any, send: Any, options: Any, failpoints: Any
) -> OpenedLog:
    small = replace(options, segment_bytes=min(options.segment_bytes, SEGMENT_BYTES))
    return open_replicas(data_dir, node_num, machines, send, small, failpoints)


@pytest.fixture(scope="module", autouse=True)
def small_log_segments() -> Iterator[None]:
    """For folders whose tests write little. Large writes would cause a flush every few segments."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(group_host, "open_replicas", _open_with_small_segments)
        yield


@pytest.fixture(scope="module", autouse=True)
def rare_timers() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for name, period in PERIODS.items():
            patch.setattr(name, period)
        yield
