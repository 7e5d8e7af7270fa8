"""The write that is the first to read a corrupt row of a shard's only replica."""

from __future__ import annotations

from unittest import mock

import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_consensus.api import StateCorrupt
from flotta_proto.flotta.storage_pb2 import DELETE, TXN, Operation
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.core import keys

from tests.unit.storage.handler_setup import Setup, put

LOST = b"lost"
OTHER = [{"put": {"key": b"other"}}]


def txn(**fields: object) -> Operation:
    return Operation(kind=TXN, key=LOST, value=Txn(**fields).SerializeToString())


def run_with_lost_row(request: Operation) -> tuple[int, str, int]:
    """The reply's code and reason, and the number of proposals."""
    node = Setup()
    view = node.groups.machine.view()
    read = view.get

    def get(key: bytes) -> bytes | None:
        if key == keys.data_key(LOST):
            raise StateCorrupt("a bad block")
        return read(key)

    with mock.patch.object(view, "get", get):
        (reply,) = node.run(request)
    return reply.code, reply.info.reason, len(node.groups.proposals)


@pytest.mark.parametrize(
    "write",
    [
        put(LOST, if_not_exists=True),
        Operation(kind=DELETE, key=LOST, if_version_equals=1),
        txn(compares=[{"key": LOST, "relation": "NOT_EQUAL"}], success=OTHER),
        txn(success=[{"add": {"key": LOST, "number": 1}}]),
    ],
)
def test_write_that_depends_on_the_row_is_not_logged(write: Operation) -> None:
    assert run_with_lost_row(write) == (Status.INTERNAL, ErrorReason.CORRUPT, 0)


@pytest.mark.parametrize("write", [put(LOST), put(b"other", if_not_exists=True), txn(success=[{"put": {"key": LOST}}])])
def test_other_writes_are_done(write: Operation) -> None:
    assert run_with_lost_row(write) == (Status.OK, "", 1)
