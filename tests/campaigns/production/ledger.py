"""An application with the SDK's defaults and no retries of its own.

A payment is one transaction across shards: it writes an entry, increments its payer's total, and enqueues a job.
The job increments the entry's receipt in the transaction that acknowledges it.
"""

from __future__ import annotations

import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from threading import Event
from typing import Any

from flotta import Client

from tests.harness.waiting import wait_until

TABLE = "ledger"
QUEUE = "receipts"
PAUSE_S = 0.2
PAYMENTS_MIN = 5


def _read_rows(url: str) -> dict[str, int]:
    with Client(url) as client:
        return {row.key.decode(): row.value for row in client.table(TABLE, int).scan()}


def _expected_rows(payments: list[str]) -> dict[str, int]:
    """A payment's name is `PAYER/ID`."""
    expected = Counter(f"total:{payment.partition('/')[0]}" for payment in payments)
    expected.update(f"{kind}:{payment}" for payment in payments for kind in ("entry", "receipt"))
    return dict(expected)


def check_rows(payments: list[str], rows: Mapping[str, int]) -> None:
    expected = _expected_rows(payments)
    wrong = {
        key: (rows.get(key), expected.get(key)) for key in {*rows, *expected} if rows.get(key) != expected.get(key)
    }
    assert not wrong, f"rows differ, as (stored, expected): {wrong}"


class Ledger:
    def __init__(self, url: str) -> None:
        self.payments: list[str] = []
        self._receipts = 0
        self._durations_s: list[float] = []
        with Client(url) as client:
            client.create_table(TABLE)

    def check(self, url: str) -> None:
        check_rows(self.payments, _read_rows(url))

    def has_all_rows(self, url: str) -> bool:
        return _read_rows(url) == _expected_rows(self.payments)

    @contextmanager
    def load(self, phase: str, urls: list[str]) -> Iterator[None]:
        """Runs a payer for each URL, and a worker. Then raises any failed call's error, and checks the rows."""
        self._durations_s.clear()
        stop_paying = Event()
        stop_working = Event()
        with ThreadPoolExecutor(len(urls) + 1) as threads:
            payers = [threads.submit(self._pay, url, payer, stop_paying) for payer, url in enumerate(urls)]
            worker = threads.submit(self._work, urls[0], stop_working)

            def wait_for_payments() -> None:
                goal = len(self.payments) + PAYMENTS_MIN * len(urls)
                wait_until(lambda: len(self.payments) >= goal or any(payer.done() for payer in payers), "payments")

            try:
                wait_for_payments()
                yield
                wait_for_payments()
                stop_paying.set()
                for payer in payers:
                    payer.result()
                wait_until(lambda: self._receipts >= len(self.payments) or worker.done(), "all jobs are done", 180)
            finally:
                stop_paying.set()
                stop_working.set()
            worker.result()
        self.check(urls[0])
        print(f"{phase}: {len(self._durations_s)} transactions, none failed; longest {max(self._durations_s):.1f} s")

    def _pay(self, url: str, payer: int, stop: Event) -> None:
        with Client(url) as client:
            receipts = client.queue(QUEUE, str)

            def pay(payment: str, transaction: Any) -> None:
                transaction.put(f"entry:{payment}", 1)
                transaction.increment(f"total:{payer}")
                transaction.enqueue(receipts, payment)

            while not stop.wait(PAUSE_S * (payer + 1)):
                payment = f"{payer}/{uuid.uuid4().hex}"
                self._transact(client, partial(pay, payment))
                self.payments.append(payment)

    def _work(self, url: str, stop: Event) -> None:
        def record(job: Any, transaction: Any) -> None:
            transaction.increment(f"receipt:{job.value}")
            transaction.ack(job)

        with Client(url) as client:
            while not stop.is_set():
                for job in client.queue(QUEUE, str).consume(idle_ms=1000):
                    self._transact(client, partial(record, job))
                    self._receipts += 1

    def _transact(self, client: Client, body: Callable[[Any], None]) -> None:
        start_s = time.monotonic()
        try:
            client.table(TABLE, int).transact(body)
        except Exception as error:
            print(time.strftime("[%X]"), f"a call failed after {time.monotonic() - start_s:.1f} s: {error!r}")
            raise
        self._durations_s.append(time.monotonic() - start_s)
