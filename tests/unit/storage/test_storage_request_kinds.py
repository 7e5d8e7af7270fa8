"""Every request kind has a row in one table. A new kind needs only that row and a handler."""

from flotta_cluster.permissions import Right
from flotta_cluster.requests.request_kinds import KEYS, KINDS, SCANS, AtLock, RequestKind
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.unit.storage.handler_setup import Setup

TOY = 99


def test_every_request_kind_has_a_row_and_a_handler():
    assert set(KINDS) == set(pb.OperationKind.values()) - {pb.OPERATION_UNSPECIFIED}
    parts = {kind.part for kind in KINDS.values()} - {KEYS, SCANS}
    assert parts == set(Setup().handler.parts)


def test_read_kinds_are_not_writes():
    assert not [number for number, kind in KINDS.items() if kind.is_write and kind.right is Right.READ]


def test_new_kind_needs_only_a_row_and_a_handler(monkeypatch):
    class Toys:
        def take(self, requests, answer):
            answer([pb.Reply(call=request.call, code=Status.OK, value=b"toy") for request in requests], 0)

    setup = Setup()
    (refused,) = setup.run(pb.Operation(kind=TOY))
    assert (refused.code, refused.message) == (Status.INVALID_ARGUMENT, "kind is 99, which this release does not know")
    monkeypatch.setitem(KINDS, TOY, RequestKind("toys", Right.READ, AtLock.PASSES))
    setup.handler.parts["toys"] = Toys()
    found, toy = setup.run(pb.Operation(kind=pb.GET, key=b"k"), pb.Operation(kind=TOY))
    assert (found.code, toy.code, toy.value) == (Status.NOT_FOUND, Status.OK, b"toy")
