"""`flotta get`, `put` and `del` start quickly: they import little, and parse arguments as the other parser does."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import typer
from flotta.command_line import fast_parser
from flotta.command_line.commands.rows import key_commands as cli_key_commands

from tests.harness.client.built_command_line import command_line, run_main
from tests.harness.client.fake_gateway import FakeGateway

pytestmark = pytest.mark.slow

SLOW = {"typer", "rich", "pydantic", "http", "tomllib", "difflib", "email", "importlib.metadata", "flotta_dev"}
"""What other commands need, beside further parts of our own."""
PROGRAM = """
import json, sys
from flotta.cli import main
try:
    main()
finally:
    print(json.dumps(sorted(sys.modules)), file=sys.stderr)
"""
APP: Any = typer.main.get_command(command_line())


@pytest.mark.parametrize("words", [("get", "k"), ("put", "k", "v"), ("del", "k")], ids=lambda words: words[0])
def test_key_commands_import_only_what_they_need(words: tuple[str, ...], tmp_path: Path) -> None:
    more = ["--gateway", "127.0.0.1:1", "--timeout", "50ms"]
    environ = {"XDG_CONFIG_HOME": str(tmp_path), "FLOTTA_DATA": str(tmp_path)}
    command = [sys.executable, "-c", PROGRAM, *words, *more]
    ended = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=90)
    assert ended.returncode == 4, ended.stderr
    imported = set(json.loads(ended.stderr.splitlines()[-1]))
    assert "h2" in imported and "grpc" not in imported
    assert not imported & SLOW
    ours = {name for name in imported if name.startswith("flotta.")}
    assert not ours & {
        "flotta._core.fixtures.isolation",
        "flotta._sync",
        "flotta.command_line.admin_api",
        "flotta.command_line.overview",
        "flotta.command_line.app",
    }


@pytest.mark.parametrize("verb", fast_parser.COMMANDS)
def test_every_option_of_the_parser_is_known(verb: str) -> None:
    params = {one.name: one for one in APP.commands[verb].params if one.param_type_name == "option"}
    known = {one.name: name for name, one in fast_parser.options(fast_parser.COMMANDS[verb]).items()}
    assert {name: params[name].opts[0] for name in params if name != "help"} == known
    for one in params.values():
        for short in one.opts[1:]:
            assert one.name == "help" or fast_parser.SHORT[short] == one.opts[0]


@pytest.mark.parametrize(
    ("command", "line", "found"),
    [
        ("get", "k", {"key": "k"}),
        ("get", "--raw k -g a:1", {"key": "k", "raw": True, "gateway": "a:1"}),
        ("put", "k v --ttl 5s --if-version 3", {"key": "k", "value": "v", "ttl": "5s", "if_version": 3}),
        ("put", "k -f -", {"key": "k", "file": Path("-")}),
        ("put", "--json -- -k -5", {"key": "-k", "value": "-5", "json_": True}),
        ("put", "k --if-version -1", None),
        ("put", "k --if-version x", None),
        ("put", "k v w", None),
        ("get", "", None),
        ("get", "k --help", None),
        ("get", "k --gateway=a:1", None),
        ("get", "k --gateway", None),
        ("get", "k --gateway --raw", None),
        ("delete", "k --no-such", None),
    ],
)
def test_arguments_are_parsed_or_left_to_the_full_parser(command: str, line: str, found: dict[str, Any] | None) -> None:
    assert fast_parser.arguments(getattr(cli_key_commands, command), line.split()) == found


async def test_both_parsers_give_the_same_output(gateway: FakeGateway, tmp_path: Path) -> None:
    """`--gateway=` is left to the parser."""
    environ = {"XDG_CONFIG_HOME": str(tmp_path), "FLOTTA_DATA": str(tmp_path), "TERM": "dumb"}

    async def ended(*words: str) -> tuple[object, bytes, bytes]:
        return await asyncio.to_thread(run_main, words, environ)

    gateway.rows.clear()
    assert (await ended("put", "k", "v\xe4", "--gateway", gateway.address))[:2] == (0, b"version 1\n")
    for words in (("get", "k"), ("get", "absent"), ("get", "k", "--raw", "--json"), ("get", "")):
        quick = await ended(*words, "--gateway", gateway.address)
        assert quick == await ended(*words, f"--gateway={gateway.address}"), words
