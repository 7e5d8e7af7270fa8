"""Table options as fields of stored records and log commands. A new option gets a field in both classes.

`read_only` and `value_bytes_max` are stored differently in each record, so those declare them. The classes have no
slots, because only one base of a class can.
"""

from __future__ import annotations

from dataclasses import dataclass

from flotta_coordinator.core.codec import later


@dataclass(frozen=True, kw_only=True)
class OptionFields:
    """The options of a table, as fields of its record and of the commands that create, restore and promote one."""

    grow: bool = later(False)  # the planner may split the table
    leader_zone: str = later("")  # the planner keeps its leaders in this zone
    default_ttl_ms: int = later(0)  # for the writes that ask for it; 0: none


@dataclass(frozen=True, kw_only=True)
class OptionChanges:
    """Changes to a table's options, as fields of the command that alters it. None: unchanged."""

    grow: bool | None = later(None)
    leader_zone: str | None = later(None)
    default_ttl_ms: int | None = later(None)
