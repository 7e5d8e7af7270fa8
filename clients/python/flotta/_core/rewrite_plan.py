"""Decides what a rewrite writes, and in which commits. Pure.

Invariant: a new value is written only on condition that the row still has the version from which it was computed.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from flotta_cluster.hashing import has_tags, table_of
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.ranges import after_prefix
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from flotta_proto.flotta.txn_pb2 import Compare, Txn

from flotta._core import arguments
from flotta._core.typed.long_numbers import fits_float, has_same_digits, may_round
from flotta._core.values import Values
from flotta.errors import InvalidArgumentError
from flotta.models import Entry, Page


class Edit(NamedTuple):
    """A stored row, and its new value."""

    stored: Entry
    value: bytes


def application_rows(page: Page) -> Sequence[Entry]:
    """Omits the rows of queues, which exist only in tables with tags."""
    if all(has_tags(table_of(shard_id)) for shard_id in page.revisions):
        return [entry for entry in page.entries if not entry.key.startswith(QUEUE_PREFIX)]
    return page.entries


def key_after(key: bytes) -> bytes:
    """The next possible key, or `key` itself if it is the last one."""
    if len(key) < KEY_BYTES_MAX:
        return key + b"\0"
    return after_prefix(key) or key


class Converter:
    """Applies the caller's function to stored rows."""

    def __init__(self, function: Callable[[Any], Any], values: Values | None) -> None:
        self._function = function
        self._values = values

    def edit_of(self, stored: Entry) -> Edit | None:
        """None if the row needs no write."""
        if self._values is None:
            data = arguments.value(arguments.new_value(self._function, stored.value))
        else:
            _, data = self._values.update(stored.key, stored.value, self._function, normalises=True)
            if self._values.json is not None:
                if _is_same_json(stored.value, data, self._values.json.parse):
                    return None
                _refuse_rounding(stored.value, data)
        return None if data == stored.value else Edit(stored, data)


def _is_same_json(old: bytes, new: bytes, parse: Callable[[bytes], Any]) -> bool:
    """Ignores spaces and the order of fields, in which other writers differ."""
    if old == new:
        return True
    if old.count(b":") != new.count(b":"):  # a field was added or removed
        return False
    old_tree = parse(old)
    new_tree = parse(new)
    if old_tree != new_tree and b"NaN" not in old:  # NaN differs from itself
        return False
    if may_round(old) and not has_same_digits(old, new):
        return False
    return json.dumps(old_tree, sort_keys=True) == json.dumps(new_tree, sort_keys=True)  # in Python, 1 == 1.0 == True


def _refuse_rounding(old: bytes, new: bytes) -> None:
    """A long number that is gone has been changed or removed, by a function that saw only its rounded value."""
    if may_round(old) and not all(map(fits_float, _non_integers(old) - _non_integers(new))):
        raise InvalidArgumentError("the row has a number that a float would round; rewrite it as bytes (--raw)")


def _non_integers(data: bytes) -> Counter[str]:
    numbers: list[str] = []
    json.loads(data.decode(), parse_float=numbers.append)
    return Counter(numbers)


class EditCommits:
    """Makes the commits for edits of distinct keys."""

    def __init__(self, edits: Sequence[Edit]) -> None:
        self._edits = {edit.stored.key: edit for edit in edits}
        self.keys = list(self._edits)

    def edits_of(self, keys: Sequence[bytes]) -> list[Edit]:
        return [self._edits[key] for key in keys]

    def size_of(self, key: bytes) -> int:
        return 2 * len(key) + len(self._edits[key].value)

    def txn_of(self, keys: Sequence[bytes]) -> Txn:
        """Only rows that expire need the step `rewrite`."""
        txn = Txn()
        add_compare = txn.compares.add
        add_step = txn.success.add
        by_version = Compare.VERSION
        for key in keys:
            stored, value = self._edits[key]
            add_compare(key=key, target=by_version, version=stored.version)
            put = add_step().rewrite if stored.expire_time_ms else add_step().put
            put.key = key
            put.value = value
        return txn
