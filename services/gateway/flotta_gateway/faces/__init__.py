"""Adapters for the families of clients. Each face is a module that is listed here, and knows no other face."""

from __future__ import annotations

from importlib import import_module
from typing import Final

from flotta_gateway.face_context import Face, FaceContext

NAMES: Final = (
    "kvdb",
    "flotta",
    "regatta",
    "primatomic",
)


def open_faces(gateway: FaceContext) -> tuple[Face, ...]:
    """All faces. The function `face` of each module makes one."""
    return tuple(import_module(f"{__name__}.{name}").face(gateway) for name in NAMES)
