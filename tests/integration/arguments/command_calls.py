"""Finds the commands of the command line, and runs one."""

import shlex
from functools import cache
from pathlib import Path
from typing import NamedTuple

from click.testing import CliRunner
from flotta.command_line.support import token_text

from scripts.gen_command_docs import _verbs
from tests.harness.client.built_command_line import command_line
from tests.integration.arguments.effects import Effect


class CommandRow(NamedTuple):
    """A row of `COMMANDS`."""

    name: str
    exit_code: str
    flags: list[str]
    valid: dict[str, str]


def parse_row(site, row):
    known = {"TOKEN": token_text(site.watch_token), "DEAD": site.dead_id, "READY": site.ready_id}
    exit_code, _, *words = shlex.split(row.replace("CLOSED", site.closed_address))
    flags = [word for word in words if word.startswith("--") and word != "---"]
    name = " ".join(word for word in words if "=" not in word and word not in flags)
    valid = {key: known.get(value, value) for key, value in (word.split("=", 1) for word in words if "=" in word)}
    return CommandRow(name, exit_code, flags, valid)


@cache
def commands():
    """The arguments of each command that take a value."""
    root = command_line()
    verbs = {"--- nodes": root} | {name.strip(): verb for name, verb in _verbs(root, " ")}
    return {name: [one for one in verb.params if not getattr(one, "is_flag", False)] for name, verb in verbs.items()}


def run_command(site, name, flags, given):
    options = []
    positional = []
    for parameter in commands()[name]:
        if parameter.name in given and parameter.param_type_name == "argument":
            positional.append(str(given[parameter.name]))
        elif parameter.name in given:
            options.append(f"{parameter.opts[0]}={given[parameter.name]}")
    words = [*options, "nodes"] if name == "--- nodes" else [*name.split(), *positional, *options, *flags]
    result = CliRunner().invoke(command_line(), words, catch_exceptions=False)
    Path("0").unlink(missing_ok=True)  # which a command may have written
    effect = Effect(f"{result.exit_code} {result.stderr}" if result.exit_code else "")
    effect.add_output(result.stdout)
    site.undo(effect)
    return effect
