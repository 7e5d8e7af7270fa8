"""Actions for argparse that refuse an empty or repeated flag, as the `flotta` command does.

An empty value usually comes from an unset shell variable, and would turn off a setting such as TLS. Of a repeated flag,
argparse would keep only the last value. An action remembers its flag, so each command line needs a new parser.
"""

from __future__ import annotations

import argparse
from typing import Any


class StoreOnce(argparse.Action):
    """Stores the value of a flag."""

    _was_given = False

    def __call__(self, parser: Any, namespace: Any, values: Any, option_string: str | None = None) -> None:
        if self._was_given:
            raise argparse.ArgumentError(self, "it can be given only once; separate the items of a list with commas")
        if isinstance(values, str) and not values.strip():
            raise argparse.ArgumentError(self, "it is empty; give it a value, or omit it")
        self._was_given = True
        setattr(namespace, self.dest, values)


class SwitchOnce(argparse.BooleanOptionalAction):
    """Stores True for `--flag`, and False for `--no-flag`."""

    _was_given = False

    def __call__(self, parser: Any, namespace: Any, values: Any, option_string: str | None = None) -> None:
        if self._was_given:
            raise argparse.ArgumentError(self, "it can be given only once")
        self._was_given = True
        super().__call__(parser, namespace, values, option_string)
