"""The hooks that `flotta.hooks` has registered in this process."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from flotta.errors import InvalidArgumentError
from flotta.models import JobInfo


@dataclass
class RegisteredHooks:
    start: list[Callable[[], object]] = field(default_factory=list)
    stop: list[Callable[[], object]] = field(default_factory=list)
    around_job: list[Callable[[Any], object]] = field(default_factory=list)
    dead: list[Callable[[str, JobInfo[Any]], object]] = field(default_factory=list)


HOOKS = RegisteredHooks()


def check_parameters(kind: str, function: Callable[..., object], *names: str) -> None:
    try:
        inspect.signature(function, follow_wrapped=False).bind(*names)
    except ValueError:  # some built-in functions have no signature
        return
    except TypeError as error:
        raise InvalidArgumentError(f"an {kind} hook is called as function({', '.join(names)}): {error}") from None


def check_plain_hook(kind: str, function: Callable[..., object], *names: str) -> None:
    check_parameters(kind, function, *names)
    inner = inspect.unwrap(function)
    if inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner):
        raise InvalidArgumentError(f"an {kind} hook must not be a generator, because calling it would not run its code")
