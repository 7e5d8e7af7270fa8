"""The ledger of a metering service: usage events, prepaid balances, totals and retention.

docs/how-to/modelling/meter-usage.md explains it. Start `flotta dev`, run `python metering.py`, import its functions in
your web application, and start `flotta worker metering`.
"""

from dataclasses import dataclass
from datetime import datetime, timedelta

from flotta import BoundError, Client, Job, Live, Transaction, key

RETENTION = timedelta(days=90)
REVOCATION = timedelta(seconds=5)


@dataclass
class Event:
    at: datetime
    meter: str
    cents: int


@dataclass
class Charge:
    customer: str
    cents: int


class OutOfCreditError(Exception):
    """The balance does not cover a batch, so none of its events was recorded."""


client = Client()
events = client.table("usage-events", Event)
balances = client.table("balances", int)
api_keys = client.table("api-keys", str)
webhooks = client.queue("webhooks", Charge, table="balances")


def migrate() -> None:
    for name in ("usage-events", "balances"):
        client.create_table(name, tags=True, exist_ok=True)
    client.create_table("api-keys", exist_ok=True)
    events.create_index("usage", ["$tag", "at", "meter", "cents"], exist_ok=True)


def customers_by_api_key() -> Live[bytes, str]:
    """Call this once in each process. A key that is deleted from `api_keys` is gone from all within `REVOCATION`."""
    return api_keys.live(max_staleness_ms=REVOCATION)


def balance_key(customer: str) -> bytes:
    return key("balance", tag=customer)


def top_up(customer: str, payment_id: str, cents: int) -> None:
    """Credit a payment once, however often it is reported."""
    if cents < 1:
        raise ValueError("a payment must be at least one cent")
    payment = key("payment", payment_id, tag=customer)

    def credit(t: Transaction[int]) -> None:
        if t.get(payment) is None:
            t.put(payment, cents)
            t.add(balance_key(customer), cents)

    balances.transact(credit)


def record(customer: str, batch: dict[str, Event]) -> int:
    """Store the events whose ids are new, and charge for them. Returns how many there were."""
    if any(event.cents < 0 for event in batch.values()):
        raise ValueError("an event's cost must not be negative")
    rows = {key(event_id, tag=customer): event for event_id, event in batch.items()}

    def store(t: Transaction[Event]) -> int:
        new = {name: rows[name] for name, entry in zip(rows, t.get_many(rows), strict=True) if entry is None}
        for name, event in new.items():
            t.put(name, event, expire_at=event.at + RETENTION)
        if cents := sum(event.cents for event in new.values()):
            t.table(balances).add(balance_key(customer), -cents, min=0)
            t.enqueue(webhooks, Charge(customer, cents), group=customer)
        return len(new)

    try:
        return events.transact(store)
    except BoundError as error:
        raise OutOfCreditError(f"{customer} has only {error.value} cents left") from error


def balance(customer: str) -> int:
    entry = balances.get(balance_key(customer))
    return 0 if entry is None else entry.value


def cents_by_meter(customer: str, start: datetime, end: datetime) -> dict[str, int]:
    """The totals from `start` until before `end`, as of one instant."""
    return dict(events.index("usage").sum("cents", key(tag=customer), start=start, end=end, group_by="meter"))


def erase(customer: str) -> None:
    """Delete a customer's data. Revoke its API keys first, and wait for its requests to end. Safe to repeat."""
    balances.delete_range(key(tag=customer))
    events.delete_range(key(tag=customer))
    webhooks.purge(group=customer)


@webhooks.handler()
def send_webhook(job: Job[Charge]) -> None:
    print(f"{job.value.customer} was charged {job.value.cents} cents")  # a stand-in for an HTTP request


if __name__ == "__main__":
    migrate()
