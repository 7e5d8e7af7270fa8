"""The `flotta` command against a real cluster."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from click.testing import CliRunner

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.process_cluster import ProcessCluster


class Operator:
    """The command line, with a configuration file as its only knowledge. Commands run in this process."""

    def __init__(self, cluster: ProcessCluster, config: Path) -> None:
        coordinators = ",".join(
            f"127.0.0.1:{cluster.coordinator_port + number}" for number in range(cluster.coordinators)
        )
        config.write_text(
            f'gateway = ["{cluster.gateway_address(1)}"]\n'
            f'coordinators = "{coordinators}"\n'
            f'admin = "http://127.0.0.1:{cluster.admin_port}"\n'
            'admin_key_file = "data/admin-api-key"\n'
        )
        hidden = dict.fromkeys(name for name in os.environ if name.startswith(("FLOTTA_", "KVDB_")))
        self._variables: dict[str, str | None] = {**hidden, "FLOTTA_CONFIG": str(config)}

    async def run(self, *arguments: str, code: int = 0) -> str:
        """What a command printed; it must end with `code`."""
        runner = CliRunner(env=self._variables)
        result = await asyncio.to_thread(runner.invoke, command_line(), arguments, catch_exceptions=False)
        assert result.exit_code == code, f"{arguments} ended with {result.exit_code}: {result.stderr}"
        return result.stdout

    async def run_json(self, *arguments: str) -> Any:
        return json.loads(await self.run(*arguments, "--json"))

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[asyncio.subprocess.Process]:
        """`watch-map` while the block runs."""
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "flotta", "watch-map", "--json"),
            env={name: value for name, value in {**os.environ, **self._variables}.items() if value is not None},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        try:
            yield process
        finally:
            if process.returncode is None:
                process.kill()
            await process.wait()
