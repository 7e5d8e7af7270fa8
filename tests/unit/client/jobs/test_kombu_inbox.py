"""When a Celery worker pauses between takes, so that it gets its tasks in batches."""

from types import SimpleNamespace

import pytest
from flotta.contrib._kombu import inbox as inbox_module
from flotta.contrib._kombu.inbox import JobInbox

CAPACITY = 8
PAUSE = "pause"


def takes_and_pauses(monkeypatch, counts):
    """The events of an inbox whose takes win these numbers of jobs."""
    events = []
    left = list(counts)

    def take(_count):
        if not left:
            inbox.stop()
            return []
        events.append(left.pop(0))
        return [SimpleNamespace(attempt=1, attempts_max=25)] * events[-1]

    consumer = SimpleNamespace(take=take, stop=lambda: None, close=lambda **_: None, ack=None, release=None)
    inbox = JobInbox(SimpleNamespace(consume=lambda **_: consumer), 30_000, lambda: inbox.unread.clear(), None)
    monkeypatch.setattr(
        inbox_module, "time", SimpleNamespace(monotonic=lambda: 0, sleep=lambda _: events.append(PAUSE))
    )
    inbox._take(lambda: CAPACITY)
    inbox.close()
    return events


@pytest.mark.parametrize(
    "events",
    [
        [1, 1, 1],  # a chain
        [3, PAUSE, 2, PAUSE, 1, 1],
        [CAPACITY, CAPACITY, 1, PAUSE, 4, PAUSE, 1],
    ],
)
def test_a_worker_pauses_only_after_emptying_a_busy_queue(monkeypatch, events):
    assert takes_and_pauses(monkeypatch, [event for event in events if event != PAUSE]) == events
