"""Sends the steps of cross-shard transactions to a storage node, as a gateway does."""

import itertools

from flotta_cluster.hashing import shard_index
from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_cluster.values import value_of
from flotta_proto.flotta import cross_shard_pb2 as cross
from flotta_proto.flotta import kv_tables_pb2, tables_pb2, txn_pb2
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.tables_pb2_grpc import TablesStub
from flotta_proto.flotta.txn_pb2 import Compare, CrossShardRequest, Txn
from flotta_proto.flotta.txn_pb2_grpc import CrossShardStub
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.core.index_catalog import IndexSpec
from flotta_storage.cross_shard.recovery import PartRecovery
from flotta_storage.indexes.build_commands import build_payload, define_payload

NUMBERS = itertools.count()
RANGE = Txn(compares=[Compare(key=b"a", range_end=b"b", target=Compare.ROWS, value=digest_of_rows([]))])
ABSENT_HOME = 1 << 40  # a home that never answers, on a map that never comes


def new_key(index=1, shard_count=2):
    return next(key for number in NUMBERS if shard_index(key := b"k%06d" % number, shard_count) == index)


def puts(*keys, value=b"2", **fields):
    return Txn(success=[{"put": {"key": key, "value": value, **fields}} for key in keys])


class Node:
    """The only storage node, as a gateway sees it."""

    def __init__(self, cluster):
        self.cluster, self.process = cluster, cluster.world.storages[0]
        self._connection = self.process.connections.open(lambda: None)
        self._replies = {}

    def replica(self, index=1):
        return self.process.table.of_shard(f"shard-{index}")

    def send(self, kind, index=1, message=None, **fields):
        if message is not None:
            fields["value"] = message.SerializeToString()
        epoch = self.replica(index).state().epoch
        request = pb.Operation(call=next(NUMBERS), kind=kind, shard_id=f"shard-{index}", epoch=epoch, **fields)
        self.process.loop.call_soon(self.process.handler.handle, [request], self._connection.answer)
        return request.call

    def reply(self, call, after_ms=60):
        self.cluster.wait(after_ms)
        while (frame := self._connection.take()) is not None:
            self._replies.update((reply.call, reply) for reply in frame.replies)
            self._connection.sent()
        return self._replies.get(call)

    def ask(self, kind, index=1, message=None, **fields):
        return self.reply(self.send(kind, index, message, **fields))

    def set_indexes(self, *specs):
        """Define and build them as if by a later map."""
        payloads = [define_payload(ABSENT_HOME + next(NUMBERS), specs), *[build_payload(0, spec.id) for spec in specs]]
        propose = self.process.handler._shards.groups.propose_many_with
        self.process.loop.call_soon(propose, self.replica().group, payloads, lambda outcomes: None, 1_000)
        self.cluster.wait(60)

    def attempt(self, *, has_home=False):
        home = self.replica(0)
        attempt = cross.Attempt(id=b"%016d" % next(NUMBERS), home_group=ABSENT_HOME, map_version=ABSENT_HOME)
        if has_home:
            attempt.home_group, attempt.fence = home.group, home.ledger().fence
        return attempt

    def prepare_of(self, attempt, txn):
        return cross.Prepare(attempt=attempt, group=self.replica().group, epoch=self.replica().state().epoch, txn=txn)

    def prepare(self, attempt, txn):
        return Verdict.FromString(self.ask(pb.PREPARE, 1, self.prepare_of(attempt, txn)).value)

    def decide_of(self, attempt, key, *votes, index=0, is_keyed=False):
        request_id = b"flotta:%d:%s" % (self.cluster.world.world.wall_ms, attempt.id)
        fields = {"key": key, "txn": puts(key), "request_id": request_id, "fingerprint": bytes(16), "votes": votes}
        return cross.Decide(attempt=attempt, epoch=self.replica(index).state().epoch, is_keyed=is_keyed, **fields)

    def decide(self, decide):
        return Verdict.FromString(self.ask(pb.DECIDE, 0, decide).value)

    def finish(self, attempt, *votes):
        assert self.ask(pb.FINISH, 1, cross.Finish(attempt_id=attempt.id, decision={"votes": votes})).code == Status.OK


def request_at(node, kind, key):
    """The fields of a request of this kind about the key."""
    scan = {"start": key, "end": key + b"\0", "rows_max": 9, "bytes_max": 999}
    call = {"function": "transfer", "arguments": [value_of(one) for one in (key, new_key(), 1, new_key())]}
    if kind in (pb.SCAN_INDEX, pb.SCAN_INDEX_VIEW):
        scan |= {"index_id": 1, "start": b"-:#" + key, "end": b"-:#" + key + b"\0"}
        node.set_indexes(IndexSpec(1, "tag", False, (("$tag", 1, b""),)))
    if kind in (pb.SCAN_EXTENDED, pb.SCAN_EXTENDED_VIEW, pb.SCAN_SHARDS_EXTENDED):
        scan |= {"index_id": 1, "heads": [b"-:#", b"s:other#"], "count_only": True}
        node.set_indexes(IndexSpec(1, "tag", False, (("$tag", 1, b""),)))
    if kind in (pb.PREPARE_QUERIED, pb.DECIDE_QUERIED):
        node.set_indexes(IndexSpec(1, "tag", False, (("$tag", 1, b""),)))
    if kind in (pb.SCAN_VIEW, pb.SCAN_INDEX_VIEW, pb.SCAN_EXTENDED_VIEW, pb.CLOSE_VIEW, pb.CONFIRM_VIEW):
        return {"scan": scan, "view": pb.ViewOpened.FromString(node.ask(pb.OPEN_VIEW).value).view}
    at_home = cross.Attempt(id=bytes(16), home_group=node.replica().group, fence=node.replica().ledger().fence)
    return {
        pb.SCAN: {"scan": scan},
        pb.SCAN_INDEX: {"scan": scan},
        pb.SCAN_EXTENDED: {"scan": scan},
        pb.SCAN_SHARDS: {"scan": scan},
        pb.SCAN_SHARDS_EXTENDED: {"scan": scan},
        pb.CLEAR: {"scan": scan},
        pb.TXN: {"key": key, "message": Txn(success=[{"add": {"key": key, "number": 1}}])},
        pb.READ_TXN: {"key": key, "message": Txn(success=[{"get": {"key": key}}])},
        pb.CALL: {"key": key, "message": txn_pb2.Invocation(**call)},
        pb.CALL_MANY: {"key": key, "message": txn_pb2.CallManyRequest(calls=[{"call": call, "key": key}])},
        pb.PREPARE: {"message": node.prepare_of(node.attempt(), puts(key))},
        pb.DECIDE: {"message": node.decide_of(at_home, key, index=1)},
        pb.DECIDE_KEYED: {"message": node.decide_of(at_home, key, index=1, is_keyed=True)},
        pb.PREPARE_QUERIED: {"message": with_query(node.prepare_of(node.attempt(), puts(key)))},
        pb.DECIDE_QUERIED: {"message": with_query(node.decide_of(at_home, key, index=1))},
        pb.RESERVE: {"message": puts(key), "ticket": 1, "hold_ms": 1},
        pb.FINISH: {"message": cross.Finish(attempt_id=bytes(16))},
    }.get(kind, {"key": key})


def with_query(step):
    """Add a query that finds no rows to a prepare or decide."""
    step.queries.add(index_id=1, start=b"s:none#", end=b"s:none$", digest=digest_of_rows([]))
    return step


def commit(node, *tables, **context):
    request = CrossShardRequest(tables=[{"name": name, "txn": txn} for name, txn in tables], ctx=context)
    return node.cluster.call(CrossShardStub, "Commit", request)


def absent(*keys):
    return Txn(compares=[Compare(key=key, target=Compare.VERSION) for key in keys])


def id_at(node, offset_ms=0):
    return f"flotta:{node.cluster.world.world.wall_ms + offset_ms}:x"


def create(node, *names):
    for name in names:
        node.cluster.call(TablesStub, "Create", tables_pb2.CreateTableRequest(name=name, num_shards=1))


def value_in(node, table, key, address=""):
    request = kv_tables_pb2.GetRequest(table=table, get={"key": key})
    response = node.cluster.call(KvStub, "Get", request, address=address)
    assert response.status.code in (Status.OK, Status.NOT_FOUND)
    return response.kv.value


def keep_parts_open(monkeypatch):
    """Gateways send no finish, and shards cannot reach the home, until `monkeypatch.undo`."""

    async def unanswered(recovery, request):
        return cross.ResolveResponse()

    monkeypatch.setattr("flotta_gateway.cross_shard.attempt_driver.AttemptDriver._finish", lambda *_: None)
    monkeypatch.setattr(PartRecovery, "resolve", unanswered)
