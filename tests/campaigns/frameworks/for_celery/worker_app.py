"""A Celery application whose task records in a file when it starts and ends."""

import os
import time
from pathlib import Path

from celery import Celery, Task, signals
from celery.worker.request import Request

app = Celery(broker=os.environ["BROKER_URL"], broker_transport="flotta.contrib.kombu:Transport")
app.conf.broker_transport_options = {"lease_ms": int(os.environ["LEASE_MS"])}
app.conf.result_backend = os.environ["BROKER_URL"] + "-results"
app.conf.task_acks_late = bool(os.environ["ACKS_LATE"])
app.conf.task_reject_on_worker_lost = bool(os.environ["REQUEUES"])
FOLDER = Path(os.environ["RECORDS"])


def record(line):
    with (FOLDER / "records").open("a") as file:
        file.write(line + "\n")


@app.task(name="work")
def work(name, gated=False, crash=False):
    record(f"start {name}")
    if crash:
        os._exit(1)
    while gated and not (FOLDER / name).exists():
        time.sleep(0.05)
    record(f"end {name}")


class SelfDispatchingTask(Task):
    """Gives its work to the pool without its request, as the tasks of celery-batches do."""

    def Strategy(self, task, app, consumer):
        def on_message(message, _body, ack, _reject, _callbacks):
            request = Request(message, on_ack=ack, app=app, task=task)
            signals.task_received.send(sender=consumer, request=request)
            consumer.pool.apply_async(work.run, request.args, callback=lambda _: request.acknowledge())

        return on_message


@app.task(name="self_dispatching", base=SelfDispatchingTask)
def self_dispatching():
    raise AssertionError("its strategy runs `work`")
