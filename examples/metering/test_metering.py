"""The ledger's tests. `pytest` starts a server for them."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import metering
import pytest
from flotta import PreconditionFailedError, key
from flotta.testing import run_jobs
from metering import Event, OutOfCreditError, balance, cents_by_meter, record, top_up

NOW = datetime.now(UTC)
DAY = timedelta(days=1)


@pytest.fixture(scope="session")
def flotta_schema():
    return lambda client: metering.migrate()


@pytest.fixture(autouse=True)
def credit(flotta_client):
    top_up("acme", "payment-1", 100)


def test_retries_are_charged_once(capsys):
    top_up("acme", "payment-1", 100)
    batch = {"e1": Event(NOW, "tokens", 30)}
    assert (record("acme", batch), record("acme", batch)) == (1, 0)
    assert record("acme", batch | {"e2": Event(NOW, "tokens", 5)}) == 1
    assert balance("acme") == 65
    assert run_jobs(metering.webhooks) == 2
    assert capsys.readouterr().out == "acme was charged 30 cents\nacme was charged 5 cents\n"


def test_concurrent_batches_never_overdraw():
    def try_to_record(number):
        try:
            return record("acme", {f"e{number}": Event(NOW, "tokens", 30)})
        except OutOfCreditError:
            return 0

    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(try_to_record, range(8))) == 3
    assert (balance("acme"), cents_by_meter("acme", NOW, NOW + DAY)) == (10, {"tokens": 90})
    assert len(metering.webhooks.peek(group="acme")) == 3


def test_totals_cover_one_customer_and_period():
    top_up("other", "payment-2", 100)
    record("other", {"e1": Event(NOW, "tokens", 50)})
    record("acme", {"e1": Event(NOW, "tokens", 1), "e2": Event(NOW, "calls", 2), "e3": Event(NOW - DAY, "calls", 4)})
    assert cents_by_meter("acme", NOW, NOW + DAY) == {"calls": 2, "tokens": 1}
    assert cents_by_meter("acme", NOW - DAY, NOW) == {"calls": 4}


def test_events_are_kept_for_90_days_from_their_own_time():
    at = NOW.replace(microsecond=0) - 89 * DAY
    record("acme", {"e1": Event(at, "tokens", 1)})
    assert metering.events.get(key("e1", tag="acme")).expire_time_ms == (at + 90 * DAY).timestamp() * 1000
    with pytest.raises(PreconditionFailedError):
        record("acme", {"e2": Event(NOW, "tokens", 1), "e3": Event(NOW - 91 * DAY, "tokens", 1)})
    assert balance("acme") == 99


def test_a_revoked_api_key_stops_working():
    metering.api_keys.put("secret", "acme")
    with metering.customers_by_api_key() as customers:
        assert customers["secret"] == "acme"
        customers.wait_for(metering.api_keys.delete("secret"), "secret")
        assert "secret" not in customers


def test_an_erased_customer_leaves_nothing():
    record("acme", {"e1": Event(NOW, "tokens", 1)})
    metering.erase("acme")
    assert (balance("acme"), metering.events.count(), metering.webhooks.peek(group="acme")) == (0, 0, [])
    with pytest.raises(OutOfCreditError, match="only 0 cents"):
        record("acme", {"e2": Event(NOW, "tokens", 1)})
