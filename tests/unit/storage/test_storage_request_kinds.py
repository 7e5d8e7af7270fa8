"""Every kind of requests has a row in one table, and a new one needs nothing but that row and a part that serves it."""

import pytest
from flotta_cluster.permissions import Right
from flotta_cluster.requests.request_kinds import KEYS, KINDS, AtLock, RequestKind
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status
from handler_setup import Setup

TOY = 99


def test_every_kind_of_the_protocol_has_a_row_and_a_part_of_the_node():
    assert set(KINDS) == set(pb.OperationKind.values()) - {pb.OPERATION_UNSPECIFIED}
    parts = {kind.part for kind in KINDS.values()} - {KEYS}
    assert parts == set(Setup().handler.parts)


def test_a_kind_that_reads_is_no_write():
    assert not [number for number, kind in KINDS.items() if kind.is_write and kind.right is Right.READ]


def test_a_new_kind_is_one_row_and_one_part(monkeypatch):
    class Toys:
        def take(self, requests, answer, no_puts):
            answer([pb.Reply(call=request.call, code=Status.OK, value=b"toy") for request in requests], 0)

    setup = Setup()
    (refused,) = setup.run(pb.Operation(kind=TOY))
    assert (refused.code, refused.message) == (Status.INVALID_ARGUMENT, "kind is 99, which this release does not know")
    monkeypatch.setitem(KINDS, TOY, RequestKind("toys", Right.READ, AtLock.PASSES))
    setup.handler.parts["toys"] = Toys()
    found, toy = setup.run(pb.Operation(kind=pb.GET, key=b"k"), pb.Operation(kind=TOY))
    assert (found.code, toy.code, toy.value) == (Status.NOT_FOUND, Status.OK, b"toy")


@pytest.mark.parametrize("kind", [pb.CALL, pb.CALL_MANY, pb.CLEAR, pb.MIRROR])
def test_no_request_is_taken_whose_entries_a_replica_may_not_know(kind):
    """The replicas of the setup know transactions, and nothing that came later."""
    (refused,) = Setup().run(pb.Operation(kind=kind, key=b"k"))
    assert refused.code == Status.UNAVAILABLE
    assert KINDS[kind].entries.name in refused.message
