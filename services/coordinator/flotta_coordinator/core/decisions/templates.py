"""Fills the template of a sentence with the arguments of a decision.

| in a template | gives |
|---|---|
| `{name}` | the value; the items of a list, with commas |
| `{name:some}` | the first items of a list, and the number of the others |
| `{name:count shard}` | `1 shard`, `2 shards` |
| `{name:is|are}` | the first word for the number 1 or a list of one item, otherwise the second |
| `{name:reworded}` | the text of an operation, in today's words |
| `[ of {name}]` | the words in the brackets, or nothing if an argument in them is missing |
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from flotta_coordinator.core.decision_arguments import Argument
from flotta_coordinator.core.decisions.rewording import in_plain_words
from flotta_coordinator.core.messages import count, name_some

_OPTIONAL_CLAUSE: Final = re.compile(r"\[([^\]]*)\]")
_FIELD: Final = re.compile(r"\{(\w+)(?::([^}]*))?\}")


def field_names(template: str) -> set[str]:
    return {field[1] for field in _FIELD.finditer(template)}


def fill(template: str, arguments: Mapping[str, Argument]) -> str:
    """KeyError if an argument outside of brackets is missing. Braces and brackets in arguments stay as they are."""

    def choose_clause(clause: re.Match[str]) -> str:
        return clause[1] if field_names(clause[1]) <= arguments.keys() else ""

    def format_field(field: re.Match[str]) -> str:
        return _format(arguments[field[1]], field[2] or "")

    chosen = _OPTIONAL_CLAUSE.sub(choose_clause, template)
    return _FIELD.sub(format_field, chosen)


def _format(argument: Argument, style: str) -> str:
    if not style:
        return _text(argument)
    if style == "some":
        return name_some(argument.items)
    if style == "reworded":
        return in_plain_words(_text(argument))
    if style.startswith("count "):
        return count(_number(argument), style.removeprefix("count "))
    singular, plural = style.split("|")
    return singular if _number(argument) == 1 else plural


def _text(argument: Argument) -> str:
    return ", ".join(argument.items) if argument.value is None else argument.value


def _number(argument: Argument) -> int:
    return len(argument.items) if argument.value is None else int(argument.value)
