"""`flotta status` shows why a real process does not start."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from flotta.command_line.overview import gather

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
