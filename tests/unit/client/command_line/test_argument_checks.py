"""Every command refuses empty and repeated arguments before it does anything."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest
from flotta.command_line.argument_checks import DATA_PARAMETERS

from tests.harness.client.built_command_line import command_line, run_main
from tests.harness.client.fake_gateway import FakeGateway


def commands_below(command: Any) -> Iterator[Any]:
    yield command
    for subcommand in getattr(command, "commands", {}).values():
        yield from commands_below(subcommand)


def parameters_with_values() -> Iterator[tuple[Any, Any]]:
    for command in commands_below(command_line()):
        yield from ((command, parameter) for parameter in command.params if not getattr(parameter, "is_flag", False))


def refusal(command: Any, words: list[str]) -> Any:
    """The error of parsing `words`. The command itself never runs."""
    with pytest.raises(click.BadParameter) as raised:
        command.make_context(command.name, words)
    return raised.value


@pytest.fixture(autouse=True)
def _own_directories(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`flotta server` records a failed start in its data directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FLOTTA_DATA", str(tmp_path))


def test_only_values_may_be_empty() -> None:
    for command, parameter in parameters_with_values():
        if parameter.name in DATA_PARAMETERS:
            assert "VALUE" in parameter.metavar
            continue
        if parameter.param_type_name == "option":
            spellings = [[parameter.opts[0], ""], [f"{parameter.opts[0]}="]]
        else:
            arguments = [other for other in command.params if other.param_type_name == "argument"]
            spellings = [["" if other is parameter else "1" for other in arguments]]
        for words in spellings:
            error = refusal(command, words)
            assert error.param is parameter and error.message.startswith("it is empty"), (command.name, words)


def test_option_does_not_take_the_next_option_as_its_value() -> None:
    for command, parameter in parameters_with_values():
        if parameter.param_type_name == "option":
            error = refusal(command, [parameter.opts[0], "--help"])
            assert error.param is parameter and "no value before --help" in error.message, command.name


def test_option_with_one_value_cannot_be_repeated() -> None:
    for command, parameter in parameters_with_values():
        if parameter.param_type_name == "option" and not parameter.multiple:
            error = refusal(command, [parameter.opts[0], "1", parameter.opts[-1], "2"])
            assert error.param is parameter and "only once" in error.message, command.name


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("put", "", "v"), "it is empty; give it a value\n"),
        (("put", "k", "v", "--ttl", ""), "it is empty; give it a value, or omit it"),
        (("del", "k", "--table", "a", "--table", "b"), "only once"),
        (("get", "k", "-g", "127.0.0.1:1", "--gateway", "127.0.0.1:2"), "only once"),
        (("rewrite", "builtins:dict", "--prefix", "--dry-run"), "write --prefix=--dry-run if that is the value"),
        (("rewrite", "builtins:dict", "--resume", "true"), "not a token of a rewrite"),
        (("--table", "a", "get", "k"), "write flotta COMMAND --table NAME"),
        (("scan", "--limit", "0"), "--limit"),
        (("rewrite", "builtins:dict", "--rate", "0"), "for no limit, omit it"),
        (("credential", "grant", "app", "read", "--table", "a", "--keys", "0"), "for no limit, omit it"),
        (("table", "set", "a", "--leader-zone", ""), "or use --no-leader-zone"),
        (("table", "set", "a", "--leader-zone", "east", "--no-leader-zone"), "contradicts --no-leader-zone"),
        (("table", "set", "a", "--read-only", "--writable"), "either --read-only or --writable"),
        (("backup", "monday", "--table", "a", "--table", ""), "it is empty"),
    ],
)
async def test_refused_command_sends_nothing(
    gateway: FakeGateway, tmp_path: Path, words: tuple[str, ...], message: str
) -> None:
    environ = {"FLOTTA_GATEWAY": gateway.address, "XDG_CONFIG_HOME": str(tmp_path), "FLOTTA_DATA": str(tmp_path)}
    code, _, errors = await asyncio.to_thread(run_main, words, environ)
    assert code == 2 and message in errors.decode()
    assert not gateway.seen


async def test_empty_value_is_stored(gateway: FakeGateway, tmp_path: Path) -> None:
    environ = {"FLOTTA_GATEWAY": gateway.address, "XDG_CONFIG_HOME": str(tmp_path)}
    assert (await asyncio.to_thread(run_main, ("put", "empty", ""), environ))[0] == 0
    assert await asyncio.to_thread(run_main, ("get", "empty", "--raw"), environ) == (0, b"", b"")
