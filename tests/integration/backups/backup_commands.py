"""Runs the command line against a whole cluster."""

from __future__ import annotations

import asyncio
import json
from typing import Any

from click.testing import CliRunner

from tests.harness.client.built_command_line import command_line
from tests.harness.cluster.whole_cluster import KEY, WholeCluster


async def flotta(cluster: WholeCluster, *arguments: str, code: int = 0) -> Any:
    """What a verb printed, as JSON; it must end with `code`."""
    url = f"http://127.0.0.1:{cluster.admin.port}"
    environ = {"FLOTTA_ADMIN": url, "FLOTTA_ADMIN_API_KEY": KEY, "FLOTTA_CONFIG": "", "TERM": "dumb"}
    runner = CliRunner(env=environ | {"XDG_CONFIG_HOME": str(cluster.folder)})
    ended = await asyncio.to_thread(runner.invoke, command_line(), [*arguments, "--json"])
    assert ended.exit_code == code, (arguments, ended.output, ended.stderr)
    return json.loads(ended.stdout) if ended.stdout.strip() else ended.stderr
