"""Paths and response types of gRPC methods, from protobuf's descriptors: generated stubs would import grpcio."""

from __future__ import annotations

from collections.abc import Callable
from types import ModuleType
from typing import Any, NamedTuple

from flotta_cluster.health.health_call import CHECK
from google.protobuf.message_factory import GetMessageClass


class Method(NamedTuple):
    """A gRPC method: its path, and the parser of its response.

    `feature`: what a server lacks if it does not know the method, such as KvDB's gateway; empty: it is no gateway.
    """

    path: str
    parse: Callable[[bytes], Any]
    feature: str = ""


HEALTH = Method(CHECK, bytes)


def service(module: ModuleType, name: str, feature: str = "") -> dict[str, Method]:
    """The methods of a service in a `*_pb2` module, by name."""
    described = module.DESCRIPTOR.services_by_name[name]
    return {
        method.name: Method(
            f"/{described.full_name}/{method.name}", GetMessageClass(method.output_type).FromString, feature
        )
        for method in described.methods
    }
