"""`flotta put`, `flotta get` and `flotta del` for the parser: the functions of `key_commands`, with descriptions of
their arguments. Other commands use some of the descriptions, too."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import update_wrapper
from inspect import Parameter, Signature, signature
from pathlib import Path
from typing import Annotated, Any

from typer import Argument, Option

from flotta.command_line.commands import key_commands

Gateway = Annotated[
    str | None,
    Option("--gateway", "-g", metavar="HOST:PORT,…", help="Gateways to use. Environment: FLOTTA_GATEWAY."),
]
Timeout = Annotated[str, Option("--timeout", metavar="TIME", help="How long to wait, e.g. 500ms, 5s.")]
Json = Annotated[bool, Option("--json", help="Print JSON, for programs.")]
Table = Annotated[str, Option("--table", metavar="NAME", help="Table to use.")]
Key = Annotated[str, Argument(metavar="KEY", help="The key: 1 to 1024 bytes.")]
IfVersion = Annotated[
    int | None,
    Option(
        "--if-version", min=0, metavar="N", help="Only if the key has this version; 0: only if there is no such key."
    ),
]
_DESCRIBED: dict[str, Any] = {
    "key": Key,
    "value": Annotated[str | None, Argument(metavar="[VALUE]", help="The value. Default: from --file or a pipe.")],
    "file": Annotated[Path | None, Option("--file", "-f", metavar="PATH", help="File with the value; - is a pipe.")],
    "ttl": Annotated[str | None, Option("--ttl", metavar="TIME", help="Expire after e.g. 90s, 15m, 7d.")],
    "if_version": IfVersion,
    "if_absent": Annotated[bool, Option("--if-absent", help="Only if there is no such key.")],
    "raw": Annotated[bool, Option("--raw", help="Write the bytes of the value and nothing else.")],
    "eventual": Annotated[bool, Option("--eventual", help="Any replica may answer; it may lag behind.")],
    "head": Annotated[bool, Option("--head", help="Print version and times, not the value.")],
    "table": Table,
    "gateway": Gateway,
    "timeout": Timeout,
    "json_": Json,
}
"""The arguments of all three commands, by name."""


def with_parameters(
    run: Callable[..., None], command: Callable[..., None], parameters: Sequence[Parameter]
) -> Callable[..., None]:
    """`run` with the name and docstring of `command`, and with parameters for typer to read."""
    update_wrapper(run, command)
    run.__signature__ = Signature(parameters)  # type: ignore[attr-defined]  # `inspect.signature` looks for it
    run.__annotations__ = {one.name: one.annotation for one in parameters}
    return run


def _described(command: Callable[..., None]) -> Callable[..., None]:
    """The command with the description of each argument as its annotation."""
    parameters = [one.replace(annotation=_DESCRIBED[one.name]) for one in signature(command).parameters.values()]
    return with_parameters(lambda **given: command(**given), command, parameters)


put = _described(key_commands.put)
get = _described(key_commands.get)
delete = _described(key_commands.delete)
