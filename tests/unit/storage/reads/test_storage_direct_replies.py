"""Direct reads on a real link: what is answered without Python, what Python gets, and what counts in the budget."""

import select
from unittest import mock

import flotta_native as native
import pytest
from flotta_consensus.api import EntryKind, LogEntry
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import EVENTUAL, Status
from flotta_runtime.monitoring.metrics import Metrics
from flotta_storage.requests.connection import UNCOUNTED_BYTES, Connection
from flotta_storage.serving.node_metrics import NodeMetrics

from tests.harness.storage.log_entries import write_payload
from tests.unit.native.native_links import TIMEOUT_S, Pair
from tests.unit.storage.handler_setup import Setup, Silent, get, put


class Node:
    def __init__(self):
        self.setup = Setup()
        self.setup.run(put(b"k", b"v"))
        self.reads = self.setup.fast_path
        self.pair = Pair()
        self.connection = Connection(self.setup.budget, Silent(), lambda: None)
        self.reads.connections[self.pair.served] = self.connection

    def send(self, *requests):
        """The events and errors for Python; None: it was not called."""
        frame = pb.OperationFrame(operations=requests).SerializeToString()
        assert not self.pair.client.hub.send_many([(self.pair.link, frame)])
        hub = self.pair.server.hub
        assert select.select([hub.notify_fd()], [], [], TIMEOUT_S)[0]
        take_events = mock.Mock()
        self.reads.native.poll(self.reads, hub, take_events)
        return take_events.call_args.args if take_events.called else None

    def replies(self):
        (frame,) = self.pair.client.frames(self.pair.link, 1)
        return [(reply.code, reply.value) for reply in pb.ReplyFrame.FromString(frame).replies]

    def event_of(self, *requests):
        return native.LINK_FRAME, self.pair.served, pb.OperationFrame(operations=requests).SerializeToString()


@pytest.fixture
def node():
    node = Node()
    yield node
    node.pair.client.hub.shut_down()
    node.pair.server.hub.shut_down()


def eventual(key=b"k"):
    return get(key, shard_id="shard-0", epoch=1, consistency=EVENTUAL)


def test_short_replies_leave_without_a_turn(node):
    assert node.send(eventual(), eventual(b"absent")) is None
    assert node.replies() == [(Status.OK, b"v"), (Status.NOT_FOUND, b"")]
    assert node.connection.unsent_bytes == 0


def test_each_reply_counts_once_in_the_metrics(node):
    metrics = Metrics("storage")
    telemetry = NodeMetrics(metrics)
    setup = node.setup
    telemetry.watch(setup.budget, setup.replicas, setup.stamps, native.FastPathLanes(), node.reads.native)
    node.send(eventual(), eventual(), eventual(b"absent"))
    for _ in range(2):
        assert (telemetry.answers()[Status.OK], telemetry.answers()[Status.NOT_FOUND]) == (2, 1)
    assert metrics.registry.get_sample_value("flotta_storage_batch_operations_sum") == 3


def test_python_gets_the_other_requests(node):
    assert node.send(put(), eventual()) == ([node.event_of(put())], [])
    assert node.replies() == [(Status.OK, b"v")]


def test_python_gets_all_reads_of_a_gateway_that_checks_no_credentials(node):
    node.reads.connections.clear()
    assert node.send(eventual()) == ([node.event_of(eventual())], [])


def test_a_long_reply_counts_in_the_budget(node):
    machine = node.setup.groups.machine
    payload = write_payload(1, b"long", bytes(UNCOUNTED_BYTES), False, 1, 0, 0, False, "")
    machine.apply_many([LogEntry(machine.applied_index() + 1, 2, EntryKind.NORMAL, payload)])
    assert node.send(eventual(b"long")) is None
    assert node.setup.budget.bytes == node.connection.unsent_bytes > UNCOUNTED_BYTES


def test_an_unexpected_error_is_reported_with_its_link(node):
    error = RuntimeError("a bug")
    with mock.patch.object(node.setup.groups.machine.view(), "multi_get", side_effect=error):
        assert node.send(eventual()) == ([], [(node.pair.served, error)])
