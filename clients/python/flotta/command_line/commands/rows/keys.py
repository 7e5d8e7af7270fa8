"""`flotta put`, `flotta get` and `flotta del` for the parser: the functions of `key_commands`, with descriptions of
their arguments. Other commands use some of the descriptions, too."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import update_wrapper
from inspect import Parameter, Signature, signature
from pathlib import Path
from typing import Annotated, Any

from typer import Argument, Option

from flotta.command_line.commands.rows import key_commands

Gateway = Annotated[
    str | None,
    Option("--gateway", "-g", metavar="HOST:PORT,...", help="Gateway addresses. Environment: FLOTTA_GATEWAY."),
]
Timeout = Annotated[str, Option("--timeout", metavar="TIME", help="How long to wait, e.g. 500ms or 5s.")]
Json = Annotated[bool, Option("--json", help="Print JSON.")]
Table = Annotated[str, Option("--table", metavar="NAME", help="Table to use.")]
Key = Annotated[str, Argument(metavar="KEY", help="The key: 1 to 1024 bytes.")]
IfVersion = Annotated[
    int | None,
    Option("--if-version", min=0, metavar="N", help="Only if the key has this version; 0 means it must not exist."),
]
_DESCRIBED: dict[str, Any] = {
    "key": Key,
    "value": Annotated[str | None, Argument(metavar="[VALUE]", help="The value. Default: read from --file or stdin.")],
    "file": Annotated[
        Path | None, Option("--file", "-f", metavar="PATH", help="Read the value from a file; - is stdin.")
    ],
    "ttl": Annotated[str | None, Option("--ttl", metavar="TIME", help="Time to live, e.g. 90s, 15m or 7d.")],
    "expire_at": Annotated[
        str | None, Option("--expire-at", metavar="TIME", help="Expiry time, e.g. '2031-12-24 09:30' (local time).")
    ],
    "keep_expiry": Annotated[bool, Option("--keep-expiry", help="Keep the expiry time of an existing key.")],
    "persist": Annotated[bool, Option("--persist", help="Never expire, even if the table has a default TTL.")],
    "if_version": IfVersion,
    "if_absent": Annotated[bool, Option("--if-absent", help="Only if the key does not exist.")],
    "raw": Annotated[bool, Option("--raw", help="Write the raw bytes, without a newline.")],
    "eventual": Annotated[bool, Option("--eventual", help="Read from any replica; may be stale.")],
    "head": Annotated[bool, Option("--head", help="Print the version and timestamps, not the value.")],
    "table": Table,
    "gateway": Gateway,
    "timeout": Timeout,
    "json_": Json,
}
"""The arguments of all three commands, by name."""


def with_parameters(
    run: Callable[..., None], command: Callable[..., None], parameters: Sequence[Parameter]
) -> Callable[..., None]:
    """Give `run` the name and docstring of `command`, and parameters for typer to read."""
    update_wrapper(run, command)
    run.__signature__ = Signature(parameters)  # type: ignore[attr-defined]  # `inspect.signature` looks for it
    run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return run


def _described(command: Callable[..., None]) -> Callable[..., None]:
    """The command with the description of each argument as its annotation."""
    parameters = [
        parameter.replace(annotation=_DESCRIBED[parameter.name]) for parameter in signature(command).parameters.values()
    ]
    return with_parameters(lambda **given: command(**given), command, parameters)


put = _described(key_commands.put)
get = _described(key_commands.get)
delete = _described(key_commands.delete)
