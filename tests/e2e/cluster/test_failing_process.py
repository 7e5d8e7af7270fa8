"""`flotta status` shows why a real process does not start, or has run out of files."""

from __future__ import annotations

import asyncio
import os
import resource
import sys
from itertools import count
from pathlib import Path

import pytest
from flotta.command_line.overview import gather
from flotta_runtime.process.spare_descriptors import SPARES

from tests.harness.cluster.process_cluster import running, until


async def test_status_has_the_error_of_a_node_that_cannot_start(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    async with running(tmp_path, coordinators=1, shards=1, gateways=1) as cluster:
        coordinator = f"127.0.0.1:{cluster.port('coordinator-1')}"
        flags = ["--node-id", "new", "--coordinators", coordinator, "--internal-token", cluster.internal_token()]
        flags += ["--listen", "127.0.0.1:0", "--data-dir", str(tmp_path / "file" / "data")]

        async def fails_and_is_reported() -> list[str]:
            node = await asyncio.create_subprocess_exec(sys.executable, "-m", "flotta_storage", *flags)
            assert await node.wait() == 1
            findings = (await gather([], [coordinator], 30_000)).findings
            return [finding.text for finding in findings if finding.kind in ("process-exited", "process-failing")]

        (text,) = await until(fails_and_is_reported, "the error is reported")
        assert text.startswith("node new ")
        assert "Not a directory" in text


@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit and /proc")
async def test_process_without_a_free_descriptor_reports_that(tmp_path: Path) -> None:
    async with running(tmp_path, coordinators=1, shards=1, gateways=1) as cluster:
        pid = cluster.pid("gateway")

        def has_spares() -> bool:
            targets = [os.path.realpath(link) for link in Path(f"/proc/{pid}/fd").iterdir()]
            return targets.count(os.devnull) >= SPARES

        await until(lambda: asyncio.to_thread(has_spares), "the gateway has finished its start")
        used = set(map(int, os.listdir(f"/proc/{pid}/fd")))
        first_free = next(number for number in count() if number not in used)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (first_free, first_free))

        async def is_reported() -> bool:
            findings = (await gather([], [f"127.0.0.1:{cluster.port('coordinator-1')}"], 30_000)).findings
            return any(finding.kind == "files-near-limit" for finding in findings)

        await until(is_reported, "the limit is reported")
