"""Size limits of requests. Gateways, storage nodes and clients apply the same ones; `request_checks.py` checks them.
Pure."""

from __future__ import annotations

from typing import Final

KEY_BYTES_MAX: Final = 1024
VALUE_BYTES_MAX: Final = 16 << 20
REQUEST_ID_BYTES_MAX: Final = 256
TTL_MS_MAX: Final = 1 << 42  # 139 years: no sum of group time and TTL overflows
EXPIRE_AT_MS_MAX: Final = 1 << 42  # in 2109: the time that is left is always a valid TTL
UNSUPPORTED_TTL_MS: Final = 0xFFFF_FFFF_FFFF_FFFF  # makes releases up to 0.10.0 refuse a put with newer options
MESSAGE_BYTES_MAX: Final = 17 << 20  # a value, its key and the envelope
BATCH_GET_BYTES_MAX: Final = 2 << 20  # of a response to KvDB's BatchGet, as in KvDB
SNAPSHOT_IDLE_MS: Final = 60_000  # a snapshot that is not read for this long is closed
SNAPSHOT_KEYS_MAX: Final = 1_000  # in one read of a strict snapshot
WRITE_PAUSE_MS_MAX: Final = 1_000  # for a strict snapshot
SCAN_ROWS_MAX: Final = 1 << 16  # in one request to a shard
POSITION_BYTES_MAX: Final = 2_048  # of a bound in a secondary index

# The router and the lanes take a part of a transaction across shards within these limits. Shared commits keep to them.
SIMPLE_TXN_ITEMS_MAX: Final = 1_024  # compares and steps
SIMPLE_TXN_BYTES_MAX: Final = 1 << 20
