"""A storage node with the queue `mail`, a scripted Raft host and manual timers."""

import itertools

import pytest
from flotta_cluster.ranges import after_prefix
from flotta_proto.flotta import cross_shard_pb2 as cross
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.queues_pb2 import TakeRequest, TakeResponse
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica.codec import command_encoder
from flotta_storage.core import keys
from flotta_storage.core.limits import Limits
from flotta_storage.core.rows import value_of

from tests.harness.queues.queue_steps import MAIL, lease
from tests.harness.storage.log_entries import txn_payload
from tests.unit.storage.handler_setup import Setup


class QueueNode(Setup):
    def __init__(self):
        super().__init__(requests_max=4, bytes_max=64 << 20, table="g1")
        self.shards.limits, self.due, self.numbers = Limits(), [], itertools.count()
        self.replica = self.replicas.of_group(100)
        self.replicas.begin_history(self.replica)
        self.replica.machine.watch_row(keys.LEDGER_KEY, lambda: self.replicas.ledger_changed(100))
        self.takes._timer = lambda seconds, run: self.due.append((self.groups.now_ms() + round(seconds * 1000), run))
        self.commit(lease("a"), lease("b"))

    def commit(self, *steps):
        return self.run(pb.Operation(kind=pb.TXN, key=MAIL.prefix, value=Txn(success=steps).SerializeToString()))[0]

    def log(self, *payloads):
        outcomes = []
        self.groups.propose_many_with(100, payloads, outcomes.extend, 1)
        return outcomes[-1].result

    def txn(self, *steps):
        return txn_payload(self.clock.wall_ms(), 0, MAIL.prefix, "", Txn(success=steps).SerializeToString())

    def prepare(self, *steps, compares=(), attempt_id=bytes(16)):
        txn = Txn(compares=compares, success=steps)
        part = cross.Prepare(attempt={"id": attempt_id, "home_group": 7}, group=100, epoch=1, txn=txn)
        return command_encoder("kv.prepare", 1)(self.clock.wall_ms(), part.SerializeToString())

    def finish(self, *votes, attempt_id=bytes(16)):
        finish = cross.Finish(attempt_id=attempt_id, decision={"votes": votes})
        assert self.run(pb.Operation(kind=pb.FINISH, value=finish.SerializeToString()))[0].code == Status.OK

    def before_next_entry(self, payload):
        def propose(*arguments):
            del self.groups.propose_many_with
            self.log(payload)
            self.groups.propose_many_with(*arguments)

        self.groups.propose_many_with = propose

    def park(self, consumer="a", jobs_max=10, wait_ms=50_000, request_id=None, queue="mail", answer=None):
        """The list that will get the reply."""
        value = TakeRequest(queue=queue, consumer=consumer, jobs_max=jobs_max, wait_ms=wait_ms).SerializeToString()
        request = pb.Operation(kind=pb.TAKE, shard_id="shard-0", key=MAIL.lease(consumer), value=value)
        request.deadline_ms, request.request_id = 60_000, request_id or f"take-{next(self.numbers)}"
        replies = []
        self.handler.handle([request], answer or self.into(replies))
        self.end_turn()
        return replies

    def poll(self, *arguments, **options):
        return self.park(*arguments, wait_ms=0, **options)

    def wait(self, ms):
        end_ms = self.groups.now_ms() + ms
        self.end_turn()
        while self.due and (timer := min(self.due, key=lambda timer: timer[0]))[0] <= end_ms:
            self.due.remove(timer)
            self.clock.advance(max(0, timer[0] - self.groups.now_ms()))
            timer[1]()
            self.end_turn()
        self.clock.advance(end_ms - self.groups.now_ms())

    def rows(self, prefix):
        rows = self.replica.machine.view().scan(*keys.data_bounds(prefix, after_prefix(prefix)))
        return {key[1 + len(prefix) :].decode(): value_of(row) for key, row in rows}


def response(replies):
    (reply,) = replies
    assert reply.code == Status.OK, reply.message
    return TakeResponse.FromString(reply.value)


def ids(replies):
    return [taken.id for taken in response(replies).jobs]


@pytest.fixture(name="node")
async def node_fixture():
    node = QueueNode()
    yield node
    node.takes.close()
    node.end_turn()
    assert (node.takes._count, node.budget.requests, node.replicas.histories.listeners) == (0, 0, {})
