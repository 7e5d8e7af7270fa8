"""Lists the elements of all formats that the running release can store in a cluster's directories and archive.

`stored-formats.txt` in the previous release's folder of `logs` has those of that release, and `stored_formats.txt` all
later ones. `tests/integration/storage/test_held_formats.py` compares them with what a held cluster stores.
"""

from __future__ import annotations

import ast
import dataclasses
import enum
import re
import typing
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from flotta_backup.format import names
from flotta_cluster.features import FLOOR_RELEASE
from flotta_cluster.tables import namespace_rows
from flotta_coordinator import rows
from flotta_coordinator.core.state import ClusterState
from flotta_coordinator.core.transitions import COMMANDS
from flotta_server import records
from flotta_storage import command_registry
from flotta_storage.core import keys

RELEASED = Path(__file__).parent / f"logs/v{FLOOR_RELEASE}/stored-formats.txt"
LATER = Path(__file__).with_name("stored_formats.txt")
READABLE = "readable:"
ARCHIVE = "archive:"
STORED_MESSAGES = {
    "archive": ("Block", "Summary"),
    "cross_shard": ("Prepare", "Decide", "Finish", "Fence", "Part", "Decision"),
    "locks": ("StoredLock", "StoredClaim"),
    "mirror": ("Step", "RequestIds"),
    "queue_limits": ("QueueLimits", "RateMeter"),
    "queues": ("Marker",),
    "schedules": ("Schedule",),
    "self_check": ("CheckRecords",),
    "take_entry": ("TakeEntry",),
    "txn": ("Txn",),
}
"""The protobuf messages in log entries, rows and the archive, by their file. Those inside them need no line."""
STORING_PACKAGES = (
    "flotta_backup",
    "flotta_consensus",
    "flotta_coordinator",
    "flotta_replica",
    "flotta_server",
    "flotta_storage",
)
_FORMAT_CONSTANT = re.compile(r"^_?(\w*FORMAT\w*)(?:: Final)? = (b?\"\w+\"|\d+|\([\d, ]+\))", re.MULTILINE)


def elements() -> set[str]:
    return {
        *_coordinator_elements(),
        *_shard_elements(),
        *_message_fields(),
        *_server_fields(),
        *_format_numbers(),
        *_archive_names(),
    }


def released_elements() -> set[str]:
    return set(RELEASED.read_text().split())


def later_elements() -> dict[str, str]:
    """For each element the name of its `Feature`, or a text that begins with `READABLE`."""
    lines = (line for line in LATER.read_text().splitlines() if line and not line.startswith("#"))
    return dict(line.split(maxsplit=1) for line in lines)


def field_element(kind: type, name: str) -> str:
    """The element for a field of a coordinators' command or record, named after the class that declares it."""
    owner = next(base for base in reversed(kind.__mro__) if name in getattr(base, "__dataclass_fields__", ()))
    return f"coordinator:{owner.__name__}.{name}"


def row_element(key: bytes) -> str:
    """The element for the key of a shard's row, or for the prefix of such keys."""
    if key.startswith(b"n") and len(key) > 1:
        return f"row:{key[2 : 2 + key[1]].decode()}"
    return f"row:{key[:1].decode()}"


def _coordinator_elements() -> Iterator[str]:
    yield from (f"coordinator:{name}" for name in COMMANDS)
    yield from (f"coordinator:row/{key.decode()}" for key in _byte_constants(rows))
    seen: set[Any] = set()
    pending: list[Any] = [ClusterState, rows.ClusterHead, *(kind for kind, _ in COMMANDS.values())]
    while pending:
        kind = pending.pop()
        if kind in seen:
            continue
        seen.add(kind)
        pending += typing.get_args(kind)
        if dataclasses.is_dataclass(kind):
            hints = typing.get_type_hints(kind)
            pending += [hints[field.name] for field in dataclasses.fields(kind)]
            yield from (field_element(kind, field.name) for field in dataclasses.fields(kind))
        elif isinstance(kind, enum.EnumType):
            yield from (f"coordinator:{kind.__name__}={member.value}" for member in kind)


def _shard_elements() -> Iterator[str]:
    yield from (f"command:{command.full_name}" for command in command_registry.COMMANDS)
    yield from (row_element(key) for name, key in vars(keys).items() if name.endswith(("_KEY", "_PREFIX")))
    yield from (f"hidden-row:{key.hex()}" for key in _byte_constants(namespace_rows))


def _byte_constants(module: Any) -> list[bytes]:
    return [value for value in vars(module).values() if isinstance(value, bytes)]


def _message_fields() -> Iterator[str]:
    seen = set()
    pending = [
        getattr(import_module(f"flotta_proto.flotta.{file}_pb2"), name).DESCRIPTOR
        for file, messages in STORED_MESSAGES.items()
        for name in messages
    ]
    while pending:
        message = pending.pop()
        if message.full_name not in seen:
            seen.add(message.full_name)
            pending += [field.message_type for field in message.fields if field.message_type is not None]
            yield from (f"message:{field.full_name}" for field in message.fields)


def _server_fields() -> Iterator[str]:
    for kind in vars(records).values():
        if isinstance(kind, type) and issubclass(kind, records.Model):
            yield from (f"server:{kind.__name__}.{name}" for name in kind.model_fields)


def _archive_names() -> Iterator[str]:
    """The patterns of the names of an archive's files, with a placeholder for each part that they share."""
    parts = {"RUN": names._RUN, "MOMENT": names._MOMENT}
    yield from (f"{ARCHIVE}{part}={pattern}" for part, pattern in parts.items())
    for value in vars(names).values():
        if isinstance(value, re.Pattern):
            pattern = value.pattern
            for part, text in parts.items():
                pattern = pattern.replace(text, part)
            yield f"{ARCHIVE}file={pattern}"


def _format_numbers() -> Iterator[str]:
    """The values of the constants that number a format. They are named by package, so that they can move."""
    for package in STORING_PACKAGES:
        for path in Path(find_spec(package).origin).parent.rglob("*.py"):
            for name, text in _FORMAT_CONSTANT.findall(path.read_text()):
                value = ast.literal_eval(text)
                numbers = value if isinstance(value, tuple) else (value,)
                yield from (f"format:{package}.{name}={int(number)}" for number in numbers)
