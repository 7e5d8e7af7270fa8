"""The rows of the shop, and what must hold among them. Pure.

A customer's orders have the numbers 0, 1, 2 and so on. Each is committed with a job, whose effect is to increment the
order's shipment row. Imported orders have no job. All notes follow from the key, so a reader can check any row.
"""

import hashlib
from collections import Counter
from dataclasses import dataclass

ORDERS = "orders"  # indexed, growing, watched and mirrored
LEDGER = "ledger"  # the effects of jobs
QUEUES = "queues"
SHIPPING = "shipping"  # a queue of consumers in the application
FREIGHT = "freight"  # a queue of `flotta worker`
PLACED = "placed/"
IMPORTED = "imported/"
SHIPMENT = "shipment/"
TICK = "tick/"
PLACED_NOTE_BYTES = 200
IMPORTED_NOTE_BYTES = 8_000
TICK_MS = 5_000
TICK_LATE_MS_MAX = 60_000  # a fault delays the last ticks


@dataclass
class Order:
    customer: str
    number: int
    note: str


def key_of(prefix, customer, number):
    return f"{prefix}{customer}/{number:09}"


def order_of(prefix, customer, number):
    note_bytes = PLACED_NOTE_BYTES if prefix == PLACED else IMPORTED_NOTE_BYTES
    noise = hashlib.shake_128(key_of(prefix, customer, number).encode())
    return Order(customer, number, noise.hexdigest(note_bytes // 2))


def check_order(key, order):
    prefix, _, _ = key.partition("/")
    assert key == key_of(f"{prefix}/", order.customer, order.number), f"{key} has another order"
    assert order == order_of(f"{prefix}/", order.customer, order.number), f"{key} has another note"


def check_complete(keys, required):
    """`keys`: of all orders with one prefix. `required`: by customer, how many were acknowledged."""
    present = Counter()
    for key in sorted(keys):
        _, customer, number = key.split("/")
        assert int(number) == present[customer], f"the order before {key} is lost"
        present[customer] += 1
    lost = Counter(required) - present
    assert not lost, f"acknowledged orders are lost: {dict(lost)}"


def check_merged_page(orders, customers, end, limit):
    """`orders`: the result of a reverse query for these customers' numbers below `end`, which all exist."""
    newest = [(number, customer) for number in range(end)[-limit:] for customer in customers]
    expected = [order_of(PLACED, customer, number) for number, customer in sorted(newest, reverse=True)[:limit]]
    returned = [(order.customer, order.number) for order in orders]
    assert orders == expected, f"the newest orders of {customers} below {end} are not {returned}"


def check_shipments(placed_keys, shipments, jobs):
    """Each order has been shipped once, or is one of the `jobs` that are left. `shipments`: counts by key."""
    expected = {SHIPMENT + key.removeprefix(PLACED) for key in placed_keys}
    repeated = [key for key, times in shipments.items() if times != 1]
    assert not repeated, f"jobs took effect twice: {repeated[:5]}"
    assert shipments.keys() <= expected, f"jobs had no order: {sorted(shipments.keys() - expected)[:5]}"
    unshipped = sorted(expected - shipments.keys())
    assert len(unshipped) == jobs, f"{jobs} jobs are left for {len(unshipped)} orders, such as {unshipped[:5]}"


def check_ticks(ticks, until_ms):
    """`ticks`: how often each has run, by its time. `until_ms`: the schedule was in use until then."""
    assert ticks, "the schedule has not ticked"
    assert max(ticks) >= until_ms - TICK_LATE_MS_MAX, f"the schedule has not ticked since {max(ticks)}"
    expected = dict.fromkeys(range(min(ticks), max(ticks) + 1, TICK_MS), 1)
    wrong = sorted(ticks.items() ^ expected.items())
    assert not wrong, f"ticks are missing or repeated: {wrong[:5]}"
