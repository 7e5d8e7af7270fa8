"""The options that users can give a table, and the message that carries them. Pure.

Creating, altering, backing up, restoring and promoting all follow `OPTIONS`. Protobuf skips unknown fields, so an
`OptionSet` names its options and their release level, and a process refuses one that it cannot apply completely.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from flotta_proto.flotta.tables_pb2 import OptionSet
from flotta_proto.kvdb.coordinator_pb2 import TableOptions

from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.errors import InvalidArgument, PreconditionFailed
from flotta_cluster.features import Feature
from flotta_cluster.hashing import has_tags
from flotta_cluster.requests.request_limits import TTL_MS_MAX, VALUE_BYTES_MAX
from flotta_cluster.times import format_duration

OptionValues = Mapping[str, Any]
"""Values by option name. False, 0 and "" are the defaults."""


class TableOption(NamedTuple):
    """The declaration of one table option."""

    kind: type  # bool, int or str
    level: int  # the release level that added it
    label: str  # for lists of tables; {} is the value
    at_creation: bool = True  # a new table can have it
    moves: bool = True  # a planned promotion copies it from the source to the mirror
    maximum: int = (1 << 63) - 1  # of an int
    text_of: Callable[[Any], str] = str  # the value in its label


OPTIONS: Final = {
    "default_ttl_ms": TableOption(
        int, Feature.DEFAULT_TTLS.level, "default TTL {}", maximum=TTL_MS_MAX, text_of=format_duration
    ),
    "grow": TableOption(bool, 17, "grow"),
    "leader_zone": TableOption(str, 21, "leader zone {}", moves=False),
    "read_only": TableOption(bool, 4, "read-only", at_creation=False, moves=False),
    "value_bytes_max": TableOption(int, 4, "values up to {} bytes", at_creation=False, maximum=VALUE_BYTES_MAX),
}


def encode_options(values: OptionValues) -> OptionSet:
    level = max((OPTIONS[name].level for name in values), default=0)
    return OptionSet(level=level, names=list(values), values=TableOptions(**values))


def decode_options(message: OptionSet) -> dict[str, Any]:
    """Raises PreconditionFailed for options of a later release, and InvalidArgument for an inconsistent message."""
    unknown = ", ".join(name for name in message.names if name not in OPTIONS)
    if message.level > max(option.level for option in OPTIONS.values()):
        text = f"options: {unknown or 'this request':.100} needs release level {message.level}"
        raise PreconditionFailed(
            f"{text}: upgrade the gateways and coordinators first", ErrorInfo(ErrorReason.UPGRADE_REQUIRED)
        )
    if not OPTIONS.keys() >= set(message.names):
        raise InvalidArgument(f"options.names has {unknown!r:.100}; this release can set {', '.join(OPTIONS)}")
    values = {name: getattr(message.values, name) for name in message.names}
    if TableOptions(**values).ByteSize() != message.values.ByteSize():  # the size includes unknown fields
        raise InvalidArgument("options.values has a field that options.names does not list")
    return values


def options_in(record: object) -> dict[str, Any]:
    """The options that a request or command has as attributes, except those that are None."""
    return {name: value for name in OPTIONS if (value := getattr(record, name, None)) is not None}


def without_defaults(values: OptionValues) -> dict[str, Any]:
    """A new table needs only these, so the previous release can create one that uses no newer option."""
    return {name: value for name, value in values.items() if value}


def moving_options(values: OptionValues) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value and OPTIONS[name].moves}


def configured_options(options: TableOptions) -> dict[str, Any]:
    """Every option of a table on the shard map, as users see it."""
    return options_in(options) | {"read_only": is_read_only(options)}


def is_read_only(options: TableOptions) -> bool:
    """Whether the cluster refuses writes to the table. On the map every mirror is read-only, because only its gateways
    may write to it; writes of clients go to the source, unless an operator made the mirror read-only."""
    return options.mirror.read_only if options.HasField("mirror") else options.read_only


def options_in_words(table_id: str, options: TableOptions) -> list[str]:
    """What differs from an ordinary table, such as `read-only`."""
    labels = ["tags"] if has_tags(table_id) else []
    for name, value in configured_options(options).items():
        if name == "read_only" and options.HasField("mirror"):
            labels.append(f"first copy of the mirror {options.mirror.name}" if options.mirror.name else "mirror")
        if value:
            labels.append(OPTIONS[name].label.format(OPTIONS[name].text_of(value)))
        if name == "read_only" and options.moved_to:
            labels.append(f"moved to cluster {options.moved_to}")
    return labels
