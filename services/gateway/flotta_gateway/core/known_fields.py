"""Refuses options that this release does not know, where ignoring one would change the result. Pure."""

from __future__ import annotations

from flotta_cluster.error_info import ErrorInfo
from flotta_cluster.errors import InvalidArgument
from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet


def check_known_fields(name: str, message: Message) -> None:
    """Raise InvalidArgument if the message itself has an unknown field. The messages within it are not checked."""
    if unknown := UnknownFieldSet(message):
        text = f"{name} has field number {unknown[0].field_number}, which this gateway does not know"
        raise InvalidArgument(text, ErrorInfo(field=name))
