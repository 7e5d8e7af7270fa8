"""Parses simple calls of `flotta put`, `get` and `del` without the parser of the other commands, whose import takes
longer than a get.

Options are derived from the arguments of the functions in `key_commands`. Invariant: calls with unknown, missing, empty
or repeated arguments, calls for help and unusual spellings are left to the other parser before anything is done.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from inspect import Parameter, signature
from pathlib import Path
from typing import Any

from flotta_runtime.tls.tls_files import TlsFiles

from flotta.command_line.commands.rows import key_commands
from flotta.command_line.endpoints import Flags
from flotta.command_line.support import ROOT_FLAGS

COMMANDS: dict[str, Callable[..., None]] = {
    "put": key_commands.put,
    "get": key_commands.get,
    "del": key_commands.delete,
}
SHORT = {"-g": "--gateway", "-f": "--file"}
INTERRUPTED = 130


def run(verb: str, words: Sequence[str]) -> bool:
    """Carry out the command. False: it is for the other parser."""
    command = COMMANDS[verb]
    parsed = arguments(command, words)
    if parsed is None:
        return False
    ROOT_FLAGS.set(Flags(tls=_tls()))
    try:
        command(**parsed)
    except KeyboardInterrupt:
        raise SystemExit(INTERRUPTED) from None
    return True


def options(command: Callable[..., None]) -> dict[str, Parameter]:
    """The options of a command by their long names."""
    named = (
        parameter for parameter in signature(command).parameters.values() if parameter.kind is Parameter.KEYWORD_ONLY
    )
    return {"--" + parameter.name.rstrip("_").replace("_", "-"): parameter for parameter in named}


def arguments(command: Callable[..., None], words: Sequence[str]) -> dict[str, Any] | None:
    """The arguments for the command. None: this parser cannot handle them."""
    if "" in words:
        return None
    known = options(command)
    parsed = dict[str, Any]()
    values = list[str]()
    left = list(words)
    while left:
        word = left.pop(0)
        if word == "--":
            values += left
            break
        if not word.startswith("-") or word == "-":
            values.append(word)
            continue
        option = known.get(SHORT.get(word, word))
        if option is None or option.name in parsed:
            return None
        if option.annotation == "bool":
            parsed[option.name] = True
            continue
        if not left or (left[0].startswith("-") and left[0] != "-"):
            return None
        value = left.pop(0)
        if option.annotation == "int | None":
            if not (value.isascii() and value.isdecimal()):
                return None
            parsed[option.name] = int(value)
        else:
            parsed[option.name] = Path(value) if option.annotation == "Path | None" else value
    places = [
        parameter
        for parameter in signature(command).parameters.values()
        if parameter.kind is Parameter.POSITIONAL_OR_KEYWORD
    ]
    needed = sum(parameter.default is Parameter.empty for parameter in places)
    if not needed <= len(values) <= len(places):
        return None
    return parsed | {parameter.name: value for parameter, value in zip(places, values, strict=False)}


def _tls() -> TlsFiles:
    """The TLS options of the environment, which count before those of the configuration file."""

    def path(name: str) -> Path | None:
        value = os.environ.get(f"FLOTTA_TLS_{name}")
        return Path(value) if value else None

    name = os.environ.get("FLOTTA_TLS_SERVER_NAME") or None
    return TlsFiles(path("CERT_FILE"), path("KEY_FILE"), None, path("CA_FILE"), name)
