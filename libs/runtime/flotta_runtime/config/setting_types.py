"""Types of settings: each parses what people write, and refuses invalid values."""

from __future__ import annotations

import urllib.parse
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Final

from flotta_cluster.times import format_duration, parse_duration
from pydantic import AfterValidator, BeforeValidator, Field

from flotta_runtime.config.addresses import check_address, check_id, shown
from flotta_runtime.config.sizes import parse_size

HIDDEN: Final = "hidden"  # marks a field that the help and the reference omit


def _only_native(text: str) -> str:
    if text != "native":
        raise ValueError("this setting was removed, and every port uses the native server: remove it")
    return text


def _listen(text: str) -> str:
    return check_address(text, port_min=0)


def _split_list(value: object) -> object:
    return tuple(part.strip() for part in value.split(",") if part.strip()) if isinstance(value, str) else value


def _blank_is_unset(value: object) -> object:
    return None if isinstance(value, str) and not value.strip() else value


def _distinct(values: tuple[str, ...]) -> tuple[str, ...]:
    if len(set(values)) != len(values):
        raise ValueError(f"{', '.join(values)} contains a value twice")
    return values


def _peers(value: object) -> object:
    """Converts `id=host:port,…`, or a TOML table id → address, to pairs."""
    if isinstance(value, Mapping):
        return tuple(value.items())
    if isinstance(value, str):
        pairs = []
        for part in filter(None, (piece.strip() for piece in value.split(","))):
            name, equals, address = part.partition("=")
            if not equals:
                raise ValueError(f"{part!r} must be id=host:port")
            pairs.append((name.strip(), address.strip()))
        return tuple(pairs)
    return value


def _distinct_peers(peers: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    _distinct(tuple(name for name, _ in peers))
    _distinct(tuple(address for _, address in peers))
    return peers


def _duration(value: object) -> object:
    """Only code passes numbers, which are milliseconds. `settings_load` passes what operators write as text."""
    return parse_duration(value) if isinstance(value, str) else value


SIZE = BeforeValidator(parse_size)  # marks a field as a size
DURATION = BeforeValidator(_duration)  # the same for a duration
Address = Annotated[str, AfterValidator(check_address)]
"""host:port to connect to."""
ListenAddress = Annotated[str, AfterValidator(_listen)]
"""host:port to bind; port 0 picks a free one."""
AddressList = Annotated[
    tuple[Address, ...], BeforeValidator(_split_list), AfterValidator(_distinct), Field(min_length=1)
]
"""host:port,host:port,…"""
OptionalAddressList = Annotated[tuple[Address, ...], BeforeValidator(_split_list), AfterValidator(_distinct)]
"""Like `AddressList`, but it may be empty."""
StringList = Annotated[tuple[str, ...], BeforeValidator(_split_list)]
NodeId = Annotated[str, AfterValidator(check_id)]
PeerList = Annotated[
    tuple[tuple[NodeId, Address], ...], BeforeValidator(_peers), AfterValidator(_distinct_peers), Field(min_length=1)
]
"""id=host:port,…: the members of a group, in an order that never changes."""
OptionalPath = Annotated[Path | None, BeforeValidator(_blank_is_unset)]
"""An empty value means unset, because environment variables may be set but empty."""


def _http_url(text: str) -> str:
    parts = urllib.parse.urlsplit(text)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError(f"{shown(text)} is not a valid URL; expected e.g. http://localhost:4318/v1/traces")
    return text


OptionalUrl = Annotated[Annotated[str, AfterValidator(_http_url)] | None, BeforeValidator(_blank_is_unset)]
OptionalName = Annotated[str | None, BeforeValidator(_blank_is_unset)]
Transport = Annotated[str, AfterValidator(_only_native), HIDDEN]
DurationMs = Annotated[int, Field(ge=1, le=86_400_000)]
SizeBytes = Annotated[int, Field(ge=1), SIZE]
"""Whole bytes, or with a unit: `512MiB`."""
LongDuration = Annotated[int, Field(ge=60_000, le=36_500 * 86_400_000), DURATION]
"""Written with a unit, such as `7d`, and held in milliseconds."""


def _zero_or_long(duration_ms: int) -> int:
    if 0 < duration_ms < 60_000:
        raise ValueError(f"must be 0 or at least 1m, not {format_duration(duration_ms)}")
    return duration_ms


Retention = Annotated[int, Field(ge=0, le=36_500 * 86_400_000), DURATION, AfterValidator(_zero_or_long)]
"""Like `LongDuration`, but it may be 0."""


def env(*names: str) -> dict[str, Any]:
    """For `Field(json_schema_extra=env("KVDB_…"))`: variables that are accepted besides FLOTTA_<SERVICE>_<FIELD>. The
    first that is set counts."""
    return {"env": list(names)}
