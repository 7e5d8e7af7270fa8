"""Runs the jobs of the Go and Node.js examples: `flotta worker receipts`."""

import json
from dataclasses import dataclass

import flotta


@dataclass
class Receipt:
    """The body of a job, which the producers send as JSON."""

    order: int


client = flotta.Client()
orders = client.table("orders")
receipts = client.queue("receipts", Receipt)


@receipts.handler()
def send_receipt(job: flotta.Job[Receipt]) -> None:
    orders.put(f"receipt:{job.value.order}", json.dumps({"job": job.id}))
