"""The arguments and options that several commands share."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import update_wrapper
from inspect import Parameter, Signature
from typing import Annotated

from flotta.command_line.declarations import Argument, Option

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


def with_parameters(
    run: Callable[..., None], command: Callable[..., None], parameters: Sequence[Parameter]
) -> Callable[..., None]:
    """Give `run` the name and docstring of `command`, and parameters for `declarations` to read."""
    update_wrapper(run, command)
    run.__signature__ = Signature(parameters)  # type: ignore[attr-defined]  # `inspect.signature` looks for it
    run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return run
