"""A consumer of `mixed_groups.py`: `mixed_groups_client.py ROLE ADDRESS`.

The other release runs it, so it uses only what the first release with queues has.
"""

import os
import sys
import time
from functools import partial

from flotta import Client

QUEUE = "grouped"
RETRIED_TURN = 2
BURIED_TURN = 5


def complete(job, t):
    group, turn = job.value
    row = t.get(f"turns/{group}")
    t.put(f"turns/{group}", (row.value if row else b"") + b" %d" % turn)
    t.delete(f"running/{group}")
    t.ack(job)


def consume(client):
    queue = client.queue(QUEUE, list)
    for job in queue.consume(prefetch=3):
        group, turn = job.value
        if turn == RETRIED_TURN and job.attempt == 1:
            job.retry(delay_ms=100)
        elif turn == BURIED_TURN and client.increment(f"deliveries/{group}") == 1:
            job.bury()
        else:
            client.put(f"running/{group}", "", if_absent=True)  # raises if two jobs of the group overlap
            if turn > BURIED_TURN:
                queue.redrive()
            time.sleep(0.02)
            client.transact(partial(complete, job))


def abandon(client):
    consumer = client.queue(QUEUE, list).consume(lease_ms=2_000)
    jobs = consumer.take(5)
    os._exit(0 if jobs else 1)


if __name__ == "__main__":
    with Client(sys.argv[2], timeout_ms=60_000) as connected:
        {"consume": consume, "abandon": abandon}[sys.argv[1]](connected)
