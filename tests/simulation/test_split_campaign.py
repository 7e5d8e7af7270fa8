"""Fixed seeds of the simulator of splits, and its corpus. `make sim-split` draws fresh ones."""

from __future__ import annotations

from campaign import SPLIT, read_corpus, run_campaign


def test_every_child_equals_its_parents_rows_at_the_split_entry() -> None:
    campaign = run_campaign(SPLIT, [*(seed for seed, _ in read_corpus(SPLIT.corpus)), *range(30)])
    assert not campaign.failures() and not campaign.missing(), campaign.summary()
