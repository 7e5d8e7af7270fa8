"""Renders `--help` from the docstrings of the commands. docs/reference/command-reference.md is generated from the same
parts.

A docstring has a one-line summary, then any number of paragraphs, then `Examples:` with one command per line.
Paragraphs are rewrapped for the terminal; examples are printed verbatim.

click's own renderer splits flags at their hyphens, and has neither sections nor examples.
"""

from __future__ import annotations

import inspect
import os
import shutil
import textwrap
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

import click

from flotta.command_line.argument_checks import check_arguments
from flotta.command_line.declarations import command_settings
from flotta.command_line.support import Exit

WIDTH_MIN = 40
WIDTH_MAX = 100
MEANING_WIDTH_MIN = 40
"""If less than this is left next to the names in a list, each description goes below its name."""

F = TypeVar("F", bound=Callable[..., None])
Entry = tuple[str, str]
"""A command, argument or option, and its description."""


@dataclass(frozen=True, slots=True)
class Description:
    """A command's docstring, divided into summary, paragraphs and examples."""

    summary: str
    paragraphs: list[str]
    examples: list[str]


def description(command: Any) -> Description:
    text, _, examples = inspect.cleandoc(command.help or "").partition("\nExamples:\n")
    summary, *paragraphs = (" ".join(part.split()) for part in text.strip().split("\n\n"))
    return Description(summary, paragraphs, textwrap.dedent(examples).splitlines())


def usage(path: str, command: Any) -> str:
    rest = [name for name, _ in arguments(command)]
    if isinstance(command, GroupWithHelp):
        rest = ["[COMMAND [ARGS]...]" if command.invoke_without_command else "COMMAND [ARGS]..."]
    return " ".join([path, "[OPTIONS]", *rest])


def arguments(command: Any) -> list[Entry]:
    given = (param for param in command.params if param.param_type_name == "argument")
    return [(param.metavar or param.name.upper(), param.help or "") for param in given]


def options(command: Any) -> list[Any]:
    return [param for param in command.params if param.param_type_name == "option" and not param.hidden]


def option_entry(option: Any, *, with_default: bool = True) -> Entry:
    names = ", ".join(sorted([*option.opts, *option.secondary_opts], key=len, reverse=True))
    value = "" if option.is_flag else f" {option.metavar or 'VALUE'}"
    variable = f" Environment: {option.envvar}." if option.envvar else ""
    default = f" Default: {default_of(option)}." if with_default and default_of(option) else ""
    return f"{names}{value}", f"{option.help or ''}{variable}{default}"


def default_of(option: Any) -> str:
    """The default value as text, or an empty string if there is none worth showing."""
    return "" if option.is_flag or option.required or option.multiple or not option.default else str(option.default)


def page(ctx: click.Context, *, brief: bool = False) -> str:
    """The help of the context's command. `brief`: only the list of subcommands, and where to read more."""
    command = ctx.command
    path = ctx.command_path
    width = max(WIDTH_MIN, min(shutil.get_terminal_size().columns, WIDTH_MAX)) - 1
    about = description(command)
    head = [*_wrap(about.summary, width), *_wrap(f"Usage: {usage(path, command)}", width, hanging="    ")]
    blocks = [] if brief else [head]
    if not brief:
        blocks += [_wrap(text, width) for text in about.paragraphs]
    if isinstance(command, GroupWithHelp):
        blocks.append(list(_subcommands(command, width)))
    if not brief:
        for title, entries in (("Arguments", arguments(command)), ("Options", [*map(option_entry, options(command))])):
            if entries:
                blocks.append([_heading(title), *_listed(entries, width, max(len(name) for name, _ in entries))])
        if about.examples:
            blocks.append([_heading("Examples"), *(f"  {line}" for line in about.examples)])
    if brief:
        blocks.append(_wrap(f"Usage: {path} COMMAND [--help]. Run `{path} --help-all` for global options.", width))
    elif isinstance(command, GroupWithHelp):
        blocks.append(_wrap(f"Run `{path} COMMAND --help` for details and examples.", width))
    separator = "\n" if brief else "\n\n"  # the list of all commands must fit one screen
    return separator.join("\n".join(block) for block in blocks)


def _subcommands(group: GroupWithHelp, width: int) -> Iterator[str]:
    sections: dict[str, list[Entry]] = {}
    for name, command in group.commands.items():
        sections.setdefault(group.section_of(name), []).append((name, description(command).summary))
    for title, entries in sections.items():
        yield _heading(title)
        yield from _listed(entries, width, max(map(len, group.commands)))


def _listed(entries: Sequence[Entry], width: int, name_width: int) -> Iterator[str]:
    indent = " " * (name_width + 4)
    for name, meaning in entries:
        if width - len(indent) < MEANING_WIDTH_MIN:
            yield f"  {name}"
            yield from _wrap(meaning, width, " " * 6, " " * 6)
        else:
            yield from _wrap(meaning, width, f"  {name}".ljust(len(indent)), indent) or [f"  {name}"]


def _wrap(text: str, width: int, first: str = "", hanging: str = "") -> list[str]:
    return textwrap.wrap(
        text, width, initial_indent=first, subsequent_indent=hanging, break_on_hyphens=False, break_long_words=False
    )


def _heading(title: str) -> str:
    if os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb":
        return f"{title}:"
    return click.style(f"{title}:", bold=True)  # `echo` strips the style unless it writes to a terminal


class CommandWithHelp(click.Command):
    """A command with checked arguments, whose `--help` is rendered from its docstring."""

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        formatter.write(page(ctx))

    def get_short_help_str(self, limit: int = 45) -> str:
        """Shell completion shows this. The default would cut the summary off at `limit`."""
        return description(self).summary

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        check_arguments(ctx, args)
        return super().parse_args(ctx, args)


class GroupWithHelp(click.Group):
    """A command group with checked arguments, whose `--help` is rendered from its docstring."""

    def subcommand(self, name: str = "") -> Callable[[F], F]:
        """A decorator that adds a function as a command, by default under the function's name."""

        def add(function: F) -> F:
            self.add_command(CommandWithHelp(name or function.__name__, **command_settings(function)))
            return function

        return add

    def section_of(self, name: str) -> str:
        """The heading under which the help lists a command."""
        return "Commands"

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        formatter.write(page(ctx, brief=ctx.parent is None))

    def get_short_help_str(self, limit: int = 45) -> str:
        return description(self).summary

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Without a subcommand, print the help to standard output, where a pager can read it."""
        if not args and not self.invoke_without_command and not ctx.resilient_parsing:
            click.echo(ctx.get_help())
            raise click.exceptions.Exit(Exit.USAGE)
        check_arguments(ctx, args)
        return super().parse_args(ctx, args)
