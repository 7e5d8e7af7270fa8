"""A client that sheds load refuses a call whole or not at all, and keeps the jobs and locks that it has."""

import flotta
import pytest
from flotta._core.load_shedding import Limiter, Limiters
from flotta._sync.commits.reservations import Reservation

from tests.harness.cluster.whole_cluster import running_in_thread


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("shed"), nodes=1, backup_dir=None) as (loop, whole):
        loop.run(whole.create(2, 1))
        yield f"127.0.0.1:{whole.gateway.port}"


@pytest.fixture
def client(address):
    with flotta.Client(address, timeout_ms=20_000) as client:
        yield client


class CountedRequests(dict):
    opened = 0

    def __setitem__(self, request, may_refuse):
        self.opened += 1
        super().__setitem__(request, may_refuse)


@pytest.fixture
def admit_only(monkeypatch):
    """Refuses calls of any kind once so many requests have been sent."""

    def shed_after(requests):
        limiter = Limiter()
        limiter.open = CountedRequests()
        limiter.is_shedding = True
        monkeypatch.setattr(limiter, "admits", lambda *_: limiter.open.opened < requests)
        monkeypatch.setattr(Limiters, "__getitem__", lambda *_: limiter)

    return shed_after


def test_transaction_is_refused_only_at_its_first_request(client, admit_only):
    queue = client.queue("mail")

    def count(t):
        t.enqueue(queue, b"job", dedup="once")
        number = t.increment("a")
        t.get_many(["b", "c"])
        t.scan("d")
        return number

    assert client.transact(count) == 1
    admit_only(1)
    assert client.transact(count) == 2
    with pytest.raises(flotta.RateLimitedError):
        client.transact(count)


def test_release_of_a_reservation_is_not_refused(client, admit_only, monkeypatch):
    cluster = client._calls.cluster
    exchange = cluster.exchange
    answered_holds_ms = []

    def recording(method, request, attempts):
        response = exchange(method, request, attempts)
        answered_holds_ms.append(request.hold_ms)
        return response

    monkeypatch.setattr(cluster, "exchange", recording)
    cluster.hot_keys["function", "default", b"hot"] = 1_000
    reservation = Reservation(client._calls, client._calls.attempts(None), "function")
    admit_only(1)
    reservation.take_if_hot("default", [b"hot"])
    reservation.release()
    assert answered_holds_ms == [1_000, 0]


KEYS = [f"row{number}" for number in range(1_001)]
DELETIONS = {
    "delete_range": (lambda client: client.delete_range("row"), len(KEYS)),
    "delete_many": (lambda client: client.delete_many(KEYS), len(KEYS)),
    "pop": (lambda client: client.pop("row0").value, b"v"),
}


@pytest.mark.parametrize("name", DELETIONS)
def test_deletion_is_not_refused_halfway(client, admit_only, name):
    delete, result = DELETIONS[name]
    client.put_many(dict.fromkeys(KEYS, b"v"))
    admit_only(1)
    assert delete(client) == result


def test_consumer_renews_acknowledges_and_closes(client, admit_only, monkeypatch, caplog):
    queue = client.queue("held")
    queue.put(b"job")
    with queue.consume() as consumer:
        (job,) = consumer.take()
        admit_only(0)
        job._keeper._renew(job._keeper.lease, None)
        job.ack()
    monkeypatch.undo()
    assert "overloaded" not in caplog.text
    assert (queue.stats().running, queue.stats().consumers) == (0, 0)


def test_lock_is_renewed_and_released(client, admit_only, monkeypatch):
    with client.lock("job") as held:
        admit_only(0)
        assert held._held._locks._keep_alive([held._held._lease]) == []
    monkeypatch.undo()
    with client.lock("job", timeout_ms=1_000) as again:
        assert again.token > held.token
