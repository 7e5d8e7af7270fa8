"""Refuses the arguments that would silently change what a command does: empty or missing values, and repeated options.

Such a value usually comes from an unset shell variable. Treating an empty one as omitted would select all rows, or
another cluster. For a missing one, the parser would take the next option, such as `--dry-run`. Of a repeated option, it
would keep only the last value.
"""

from __future__ import annotations

from collections import Counter
from itertools import pairwise, takewhile
from typing import Final

import click

DATA_PARAMETERS: Final = frozenset({"value", "values", "any_of"})
"""These hold a value to store or to look for, which may be empty."""


def check_arguments(ctx: click.Context, words: list[str]) -> None:
    """Raise a usage error for the first empty, missing, repeated or contradicted argument of the context's command.

    It checks the words as they were typed, because conversion turns an empty path into the current directory.
    """
    if ctx.resilient_parsing:  # shell completion
        return
    _check_missing_values(ctx, words)
    texts, _, parameters = ctx.command.make_parser(ctx).parse_args(list(words))
    for parameter, times in Counter(parameters).items():
        if times > 1 and getattr(parameter, "secondary_opts", None):
            choices = " or ".join((*parameter.opts, *parameter.secondary_opts))
            raise click.BadParameter(f"give either {choices}, and only once", ctx, parameter)
        if times > 1 and _keeps_only_last(parameter):
            raise click.BadParameter("it can be given only once; for several, run a command for each", ctx, parameter)
        if _is_empty(texts.get(parameter.name)) and parameter.name not in DATA_PARAMETERS:
            raise click.BadParameter(f"it is empty; {_remedy(ctx, parameter)}", ctx, parameter)
        if any(_negation(parameter) in other.opts for other in parameters):
            raise click.BadParameter(f"it contradicts {_negation(parameter)}; omit one of them", ctx, parameter)


def positive_limit(ctx: click.Context, parameter: click.Parameter, limit: int | None) -> int | None:
    """The callback of an option whose 0 would reach the cluster as "no limit"."""
    if limit is not None and limit < 1:
        raise click.BadParameter(f"it must be at least 1; for no limit, {_way_to_unset(ctx, parameter)}")
    return limit


def _check_missing_values(ctx: click.Context, words: list[str]) -> None:
    options = [option for option in ctx.command.get_params(ctx) if isinstance(option, click.Option)]
    by_flag = {flag: option for option in options for flag in (*option.opts, *option.secondary_opts)}
    for flag, following in pairwise(takewhile(lambda word: word != "--", words)):
        option = by_flag.get(flag)
        if option is not None and not option.is_flag and following.partition("=")[0] in by_flag:
            remedy = f"give it one, or write {flag}={following} if that is the value"
            raise click.BadParameter(f"it has no value before {following}; {remedy}", ctx, option)


def _keeps_only_last(parameter: click.Parameter) -> bool:
    return not getattr(parameter, "is_flag", False) and not parameter.multiple


def _is_empty(given: object) -> bool:
    return "" in given if isinstance(given, list | tuple) else given == ""


def _remedy(ctx: click.Context, parameter: click.Parameter) -> str:
    return "give it a value" if parameter.required else f"give it a value, or {_way_to_unset(ctx, parameter)}"


def _way_to_unset(ctx: click.Context, parameter: click.Parameter) -> str:
    has_negation = any(_negation(parameter) in other.opts for other in ctx.command.params)
    return f"use {_negation(parameter)}" if has_negation else "omit it"


def _negation(parameter: click.Parameter) -> str:
    """An option that changes a stored setting has a flag such as `--no-zone`, because omitting it keeps the setting."""
    return f"--no-{parameter.opts[0].removeprefix('--')}"
