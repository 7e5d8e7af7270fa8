"""Runs the command line in this process, against a `FakeGateway`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from click.testing import CliRunner

from tests.harness.client.built_command_line import command_line
from tests.harness.client.fake_gateway import FakeGateway


class Shell:
    """A command line in a folder of its own."""

    def __init__(self, gateway: FakeGateway, folder: Path) -> None:
        self.folder = folder
        environ = {"FLOTTA_GATEWAY": gateway.address, "FLOTTA_CONFIG": "", "XDG_CONFIG_HOME": str(folder)}
        self._runner = CliRunner(env=environ | {"TERM": "dumb"})

    def run(self, *words: str, stdin: bytes = b"", code: int = 0) -> Any:
        ended = self._runner.invoke(command_line(), words, input=stdin)
        assert ended.exit_code == code, ended.stderr
        return ended
