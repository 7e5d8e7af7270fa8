"""A worker process of `test_queues_under_faults.py`, with a thread per queue: `queue_worker.py ADDRESSES QUEUE...`.

It prints a line for each event that the test counts. An unexpected error ends the process.
"""

import os
import sys
import threading
import time
import traceback
from functools import partial

from flotta import Client, LeaseLostError

LEASE_MS = 2_000
BATCH_JOBS = int(os.environ.get("QUEUES_BATCH", "1"))  # finished in one commit, which makes large runs quicker
TIMEOUT_MS = 60_000  # outlasts every fault, so each commit has a known outcome


def report(event):
    os.write(sys.stdout.fileno(), f"{event}\n".encode())


def complete(job, t):
    table = t.table(job.value["table"])
    if job.group:
        append_step(table, job.value["key"], job.value["step"])
    else:
        table.increment(job.value["key"])
    t.ack(job)


def append_step(table, key, step):
    """The row lists the jobs of a group in the order of their effects."""
    row = table.get(key)
    steps = row.value.split() if row else []
    if len(steps) < step:
        report("overlap")
    table.put(key, b" ".join([*steps, b"%d" % step]))


def work(client, name):
    for job in client.queue(name, dict).consume(lease_ms=LEASE_MS, prefetch=10):
        report("first delivery" if job.attempt == 1 else "redelivery")
        time.sleep(job.value.get("work_s", 0))
        try:
            client.transact(partial(complete, job))
        except LeaseLostError:
            report("stale acknowledgement")


def complete_all(jobs, t):
    for table in {job.value["table"] for job in jobs}:
        t.table(table).get_many([job.value["key"] for job in jobs if job.value["table"] == table])  # one request
    for job in jobs:
        complete(job, t)


def work_in_batches(client, name):
    consumer = client.queue(name, dict).consume(lease_ms=LEASE_MS)
    while True:
        jobs = consumer.take(BATCH_JOBS)
        for job in jobs:
            report("first delivery" if job.attempt == 1 else "redelivery")
            time.sleep(job.value.get("work_s", 0))
        try:
            client.transact(partial(complete_all, jobs))
        except LeaseLostError:
            report("stale acknowledgement")
            consumer.close()  # releases the jobs that it still holds
            consumer = client.queue(name, dict).consume(lease_ms=LEASE_MS)


def exit_on_error(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = exit_on_error
    shared = Client(sys.argv[1], timeout_ms=TIMEOUT_MS)
    for queue_name in sys.argv[2:]:
        target = work if BATCH_JOBS == 1 else work_in_batches
        threading.Thread(target=target, args=(shared, queue_name), daemon=True).start()
    sys.stdin.read()  # ends with the test's process
