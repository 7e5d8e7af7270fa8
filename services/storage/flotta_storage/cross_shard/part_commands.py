"""The log entries of `kv.prepare` and `kv.finish`: a shard's part of a transaction that another shard decides. Pure.

`native/src/kv/apply/parts.rs` applies them, and describes their versions.
"""

from __future__ import annotations

from typing import Final

from flotta_replica.codec import command_encoder

PREPARE: Final = "kv.prepare"
FINISH: Final = "kv.finish"
VERSION: Final = 1  # of finishes and fences
VERSIONS: Final = (1, 2, 3, 4, 5)  # of prepares and decides
PARTS_MAX: Final = 1_000  # open ones of a shard
PARTS_BYTES_MAX: Final = 64 << 20

prepare_payloads: Final = {version: command_encoder(PREPARE, version) for version in VERSIONS}
finish_payload: Final = command_encoder(FINISH, VERSION)
