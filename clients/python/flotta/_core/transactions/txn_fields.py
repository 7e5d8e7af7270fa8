"""Checks of the keys and values in a transaction, with errors that name the table and the key."""

from __future__ import annotations

from collections.abc import Mapping

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_cluster.requests.txn_checks import put_of
from flotta_proto.flotta.txn_pb2 import Txn

from flotta._core import arguments
from flotta.errors import FlottaError, InvalidArgumentError, PayloadTooLargeError


def describe(table: str, key: object) -> str:
    return f"table {table}, key {key!r:.80}"


class KeyErrors:
    """Checks a key and gives its bytes. An InvalidArgumentError from the block gets the table and the key."""

    def __init__(self, table: str, key: object) -> None:
        self._table = table
        self._key = key

    def __enter__(self) -> bytes:
        try:
            if len(key := arguments.one_key(self._key)) > KEY_BYTES_MAX:
                raise InvalidArgumentError(
                    f"key is {len(key)} bytes long; the limit is {KEY_BYTES_MAX}", reason=ErrorReason.TOO_LONG
                )
        except InvalidArgumentError as error:
            self.__exit__(None, error, None)
            raise
        return key

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, InvalidArgumentError):
            error.args = (f"{error} ({describe(self._table, self._key)})",)


def name_large_value(error: FlottaError, txns: Mapping[str, Txn]) -> None:
    """Only the cluster knows a table's limit. It names a position in one shard's part, so the size finds the key."""
    if not isinstance(error, PayloadTooLargeError) or error.reason != ErrorReason.VALUE_TOO_LARGE:
        return
    size = error.size
    puts = [(name, put_of(step)) for name in txns for step in txns[name].success]
    keys = {name: put.key for name, put in puts if put is not None and len(put.value) == size}
    if size and keys:
        places = " or ".join(describe(*place) for place in keys.items())
        error.args = (f"value is {size} bytes long; the limit is {error.limit} ({places})",)
