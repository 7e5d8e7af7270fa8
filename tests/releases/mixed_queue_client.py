"""A producer or consumer of `mixed_queue.py`: `mixed_queue_client.py ROLE NAME ADDRESSES`.

Either release runs it, so it uses only what the previous release has.
"""

import sys
import time
from functools import partial

from flotta import Client, LeaseLostError, observers
from opentelemetry.sdk.trace import TracerProvider

JOBS = 200  # of one producer
REFRESH = "refresh"


def open_queue(client):
    return client.queue("shared", str, attempts_max=100, backoff_ms=50, backoff_ms_max=200)


def produce(client, name):
    """Each transaction also asks for a refresh, under one deduplication key."""
    queue = open_queue(client)

    def order(value, options, t):
        t.put(f"order/{value}", "")
        t.enqueue(queue, value, **options)
        t.enqueue(queue, REFRESH, dedup=REFRESH)

    for number in range(JOBS):
        value = f"{name}-{number}"
        options = {"priority": number % 3, "delay_ms": 300 if number % 5 == 0 else 0}
        if number % 2:
            queue.put(value, **options)
        else:
            client.transact(partial(order, value, options))
        time.sleep(0.02)


def consume(client, name):
    def complete(job, t):
        t.increment(f"effect/{name}/{job.value}")
        t.ack(job)

    for job in open_queue(client).consume(lease_ms=2_000, prefetch=3):
        try:
            if job.value == REFRESH:
                client.put(f"refreshed/{client.count('order/'):06}", "")
                job.ack()
            elif job.value.endswith("7") and job.attempt == 1:
                job.retry(delay_ms=100)
            else:
                client.transact(partial(complete, job))
        except LeaseLostError:
            print(f"{name} has lost {job.value}", flush=True)


def abandon(client, name):
    """Take jobs, and wait to be killed."""
    consumer = open_queue(client).consume(lease_ms=2_000)
    jobs = consumer.take(5)
    print(len(jobs), flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    observers.start_tracing(TracerProvider())  # so that markers have all their fields
    role, own_name, addresses = sys.argv[1:]
    with Client(addresses, timeout_ms=60_000) as connected:
        {"produce": produce, "consume": consume, "abandon": abandon}[role](connected, own_name)
