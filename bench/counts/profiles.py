"""Reads callgrind's profiles, without the cost of `lockstep.c`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from bench.counts.lockstep import LIBRARY

LISTED = 40


@dataclass
class OwnCosts:
    """By library and function, without what the function calls."""

    instructions: Counter[tuple[str, str]] = field(default_factory=Counter)
    system_calls: Counter[tuple[str, str]] = field(default_factory=Counter)

    def add(self, lines: Iterable[str]) -> None:
        """Add a profile whose events begin with `Ir sysCount`."""
        names: dict[tuple[str, str], str] = {}
        current = {"ob": "", "fn": ""}
        is_call = False
        for line in lines:
            if line[0] in "0123456789+-*":
                library, function = place = current["ob"].rpartition("/")[2], current["fn"].partition("'")[0]
                if not is_call and library != LIBRARY and function != "syscall":
                    _, instructions, system_calls, *_ = [*line.split(), "0", "0"]
                    self.instructions[place] += int(instructions)
                    self.system_calls[place] += int(system_calls)
                is_call = False
                continue
            kind, _, text = line.rstrip().partition("=")
            is_call = kind == "calls"
            if kind in ("ob", "fn", "cob", "cfn"):
                number, _, name = text.partition(" ")  # a name is given once, and then only its number
                current[kind] = names.setdefault((kind[-2:], number), name)

    def summary(self, operations: int) -> str:
        libraries: Counter[tuple[str, str]] = Counter()
        for (library, _), count in self.instructions.items():
            libraries[library, ""] += count
        lines = []
        for title, costs in (
            ("Instructions per operation, by library", libraries),
            ("Instructions per operation, by function", self.instructions),
            ("System calls per operation, except for waiting, waking and random bytes", self.system_calls),
        ):
            listed = (+costs).most_common(LISTED)
            lines += [title, *(f"{count / operations:14,.2f}  {' '.join(place)}" for place, count in listed), ""]
        return "\n".join(lines)
