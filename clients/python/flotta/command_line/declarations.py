"""Derives click's parameters from a function's signature, such as `limit: Annotated[int, Option(min=1)] = 10`.

The types are `str`, `int`, `bool`, `Path`, a `Literal` of strings and `list[str]`, each also with `| None`. A parameter
without a default is required. Typer has the same notation, but imports pydantic, which is slow.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Any, Literal, TypedDict, Union, Unpack, get_args, get_origin, get_type_hints

import click

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem


class Details(TypedDict, total=False):
    """The details that a declaration adds to the name, type and default of a parameter."""

    help: str
    metavar: str
    min: int
    max: int
    envvar: str
    is_eager: bool
    callback: Callable[[click.Context, click.Parameter, Any], Any]
    autocompletion: Callable[[str], list[str]]


class Option:
    """An option. Without `flags`, the parameter `log_level` is `--log-level`."""

    def __init__(self, *flags: str, **details: Unpack[Details]) -> None:
        self.flags = flags
        self.details = details


class Argument:
    """A positional argument. One of a list type takes all remaining words."""

    def __init__(self, **details: Unpack[Details]) -> None:
        self.details = details


class OptionGroup:
    """The options that `function` declares. The parameter gets that function's result."""

    def __init__(self, function: Callable[..., object]) -> None:
        self.function = function


class _DescribedArgument(click.Argument):
    """An argument with a help text, which click's own class accepts only since version 8.5."""

    def __init__(self, name: str, help: str, **settings: Any) -> None:
        super().__init__([name], **settings)
        self.help = help


class _BoundedInteger(click.IntRange):
    """An integer with limits. click's error for other text would ask for an "integer range"."""

    name = "integer"


def command_settings(function: Callable[..., None]) -> dict[str, Any]:
    """The arguments for a click command or group that runs `function`."""
    params, call = _declared(function)

    def run(**values: Any) -> None:
        # click gives a tuple for a parameter with several values, even if there are none.
        lists = {name: list(value) or None for name, value in values.items() if isinstance(value, tuple)}
        call(values | lists)

    return {"callback": run, "params": params, "help": function.__doc__}


def _declared(function: Callable[..., object]) -> tuple[list[click.Parameter], Callable[[dict[str, Any]], object]]:
    """The function's parameters, and a function that calls it with their values."""
    hints = get_type_hints(function, include_extras=True)
    parameters = inspect.signature(function).parameters
    params = []
    groups = {}
    for name, declared in parameters.items():
        declaration = get_args(hints[name])[-1]
        if isinstance(declaration, OptionGroup):
            members, groups[name] = _declared(declaration.function)
            params += members
        else:
            params.append(_parameter(declared, hints[name]))

    def call(values: dict[str, Any]) -> object:
        return function(**{name: groups[name](values) if name in groups else values[name] for name in parameters})

    return params, call


def _parameter(declared: inspect.Parameter, hint: Any) -> click.Parameter:
    kind, declaration = get_args(hint)
    if get_origin(kind) in (Union, UnionType):
        (kind,) = set(get_args(kind)) - {NoneType}
    is_list = get_origin(kind) is list
    if is_list:
        (kind,) = get_args(kind)
    settings = dict(declaration.details)
    settings["type"] = _click_type(kind, settings.pop("min", None), settings.pop("max", None))
    settings["required"] = declared.default is declared.empty
    if not settings["required"] and not is_list:
        settings["default"] = declared.default
    if complete := settings.pop("autocompletion", None):
        settings["shell_complete"] = lambda _ctx, _parameter, incomplete: complete(incomplete)
    elif kind is str:
        settings["shell_complete"] = _complete_file
    if isinstance(declaration, Argument):
        return _DescribedArgument(declared.name, nargs=-1 if is_list else 1, **settings)
    flags = declaration.flags or [f"--{declared.name.replace('_', '-')}"]
    return click.Option([*flags, declared.name], is_flag=kind is bool, multiple=is_list, **settings)


def _click_type(kind: Any, minimum: int | None, maximum: int | None) -> Any:
    if get_origin(kind) is Literal:
        return click.Choice(get_args(kind))
    if minimum is not None or maximum is not None:
        return _BoundedInteger(minimum, maximum)
    return {str: click.STRING, int: click.INT, bool: click.BOOL, Path: click.Path(path_type=Path)}[kind]


def _complete_file(_ctx: click.Context, _parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Many texts may name a file, so the shell offers those, as it does for a program without completion."""
    from click.shell_completion import CompletionItem

    return [CompletionItem(incomplete, type="file")]
