"""A few seeds of the simulator of lock clients, the same every time. `make sim-locks` draws fresh ones."""

from __future__ import annotations

import pytest
from campaign import LOCKS, read_corpus, run_campaign

SEEDS = (1, 3, 4, 9, 11)


@pytest.mark.slow(20)
@pytest.mark.timeout(300)
def test_a_holder_learns_of_its_loss_before_another_client_gets_the_lock() -> None:
    campaign = run_campaign(LOCKS, [*(seed for seed, _ in read_corpus(LOCKS.corpus)), *SEEDS], print)
    assert not campaign.failures(), campaign.summary()
    assert campaign.counts["holders_overtaken"] and campaign.counts["moves_planned"], campaign.summary()
