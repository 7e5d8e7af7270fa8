"""Calls that keep or return a job, a lock or a reservation do not queue behind the client's other calls."""

import flotta
import pytest
from flotta._sync.channels import Channels
from flotta.transport.calls import URGENT_FLOW

from tests.harness.cluster.whole_cluster import running_in_thread


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("urgent"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(2, 1))
        yield f"127.0.0.1:{whole.gateway.port}"


@pytest.fixture
def client(address):
    with flotta.Client(address, timeout_ms=20_000) as client:
        yield client


@pytest.fixture
def flows(monkeypatch):
    """The flow of each request."""
    seen = []
    call = Channels.call

    def record(channels, address, rpc, *rest):
        seen.append(rpc.flow)
        return call(channels, address, rpc, *rest)

    monkeypatch.setattr(Channels, "call", record)
    return seen


def test_consumer_renews_and_acknowledges(client, flows):
    queue = client.queue("held")
    queue.put(b"job")
    assert URGENT_FLOW not in flows
    with queue.consume() as consumer:
        (job,) = consumer.take()
        flows.clear()
        job._keeper._renew(job._keeper.lease, None)
        job.ack()
        assert len(flows) >= 2 and set(flows) == {URGENT_FLOW}


def test_lock_is_renewed_and_released(client, flows):
    with client.lock("job") as held:
        flows.clear()
        assert held._held._locks._keep_alive([held._held._lease]) == []
    assert len(flows) >= 2 and set(flows) == {URGENT_FLOW}


def test_reservation_is_released(client, flows):
    def lose_twice_then_read(t):
        if (number := t.get("hot")) is None or number.value == b"1":
            t.put("hot", "0")
            with flotta.outside_transaction():
                client.increment("hot")
        else:
            flows.clear()

    client.transact(lose_twice_then_read)
    assert flows[-1] == URGENT_FLOW
