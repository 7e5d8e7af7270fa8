"""Fixed seeds of the simulator of commits across shards, and its corpus. `make sim-commits` draws fresh ones."""

from __future__ import annotations

from campaign import COMMITS, read_corpus, run_campaign


def test_transactions_across_shards_are_serializable_and_done_once() -> None:
    campaign = run_campaign(COMMITS, sorted({*(seed for seed, _ in read_corpus(COMMITS.corpus)), *range(10)}))
    assert not campaign.failures() and not campaign.missing(), campaign.summary()
