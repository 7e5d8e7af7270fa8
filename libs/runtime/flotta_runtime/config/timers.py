"""Timers: constants that a service reads from its settings object, but that operators cannot set.

A test passes another value to the constructor of the settings. For a process of its own, the variable
`FLOTTA_TEST_<SERVICE>_<NAME>` does that. A flag, a file or the usual variable that names a timer is refused.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated, Final

from pydantic.fields import FieldInfo

from flotta_runtime.config.setting_types import HIDDEN, DurationMs

if TYPE_CHECKING:
    from flotta_runtime.config.settings import Settings

TIMER: Final = "timer"  # marks a field as a timer
TimerMs = Annotated[DurationMs, TIMER]


def timer_names(cls: type[Settings]) -> list[str]:
    return [name for name, info in cls.model_fields.items() if TIMER in info.metadata]


def settable_fields(cls: type[Settings]) -> dict[str, FieldInfo]:
    """The settings that operators see."""
    return {
        name: info
        for name, info in cls.model_fields.items()
        if TIMER not in info.metadata and HIDDEN not in info.metadata
    }


def timers_of_tests(cls: type[Settings], environ: Mapping[str, str]) -> dict[str, str]:
    variables = {name: f"FLOTTA_TEST_{cls.service}_{name}".upper() for name in timer_names(cls)}
    return {name: environ[variable] for name, variable in variables.items() if variable in environ}
