"""Stored sentences are shown to operators in plain words."""

from __future__ import annotations

import pytest
from flotta_coordinator.core.decisions.rewording import in_plain_words

MERGE = "2 shards each of orders grow together into one: 4 become 2, and every row of those that go is copied meanwhile"


@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        (MERGE, "2 shards each of orders merge into one: 4 become 2"),
        (
            "6 shards of a instead of 4: each divides into 3, and of the 12 2 each grow together into one",
            "6 shards of a instead of 4: each splits into 3, and then 2 each of the 12 merge into one",
        ),
        ("shard-1 divided at epoch 2: it keeps one in 3", "shard-1 split at epoch 2: it keeps one in 3"),
        ("the division of a from 2 into 4 shards", "the split of a from 2 into 4 shards"),
        (
            "operation 3, the division of a from 2 into 4 shards, is done: a has 4 shards, it had 2",
            "operation 3, the split of a from 2 into 4 shards, is done: a has 4 shards, it had 2",
        ),
        ("ann ruled that it may read table orders", "ann set its permissions: it may read table orders"),
        ("no longer so: n2 came back 3 times lately", "resolved: n2 came back 3 times lately"),
        (
            "an operator ordered it: c1 goes on alone, whose log ended at index 7: c2 is lost, and c3 is given up",
            "by operator request: c1 continues alone; its log ended at index 7: c2 is lost, and c3 is marked as lost",
        ),
        (
            "an operator ordered it: c2 is lost for good, so its data directory (number 2) takes part no more, and",
            "by operator request: c2 is permanently lost, so its data directory (number 2) is no longer used, and",
        ),
        (
            "c2 came with an empty data directory, and takes part again as number 7",
            "c2 rejoined with an empty data directory as number 7",
        ),
        ("shard-0 goes on from its replica on n1 alone", "shard-0 continues from its replica on n1 alone"),
        ("n1 is lost too, so n2 is to go on", "n1 is lost too, so n2 takes over"),
        ("n1 said hello from h:1 and is node number 1", "n1 joined from h:1 and is node number 1"),
        ("n1 had been welcomed by coordinators that are lost", "n1 had been registered by coordinators that are lost"),
        ("a has all changes, and ends to follow it", "a has all changes, and stops following it"),
        ("a follows its source no more, and is read-only", "a no longer follows its source, and is read-only"),
        ("shard-3 is no more: shard-1 has its keys", "shard-3 no longer exists: shard-1 has its keys"),
        ("nobody fills a any more: 1 shard will be sealed", "a is no longer being filled: 1 shard will be sealed"),
        (
            "ann gave it a new token; those of before count for 60 s",
            "ann gave it a new token; earlier tokens stay valid for 60 s",
        ),
        (
            "an operator drains n1: 1 leadership, then 2 replicas are to leave it",
            "an operator drains n1: 1 leadership, then 2 replicas will move off it",
        ),
        ("n1 leads shard-0 in term 3; before it was n2", "n1 leads shard-0 in term 3; the previous leader was n2"),
        ("orders has all rows, and takes writes", "orders has all rows, and takes writes unless it is read-only"),
        ("orders was dropped", "orders was dropped or replaced"),
        ("the first leader founded cluster c1", "cluster c1 was created"),
        ("n1 sent its first heartbeat and may take replicas", "n1 sent its first heartbeat and can now host replicas"),
        ("shard-0 is placed on n1; n1 should lead it", "shard-0 is placed on n1; its preferred leader is n1"),
        ("1 shards of 1 replicas, round robin over n1", "1 shard with replication factor 1, round robin over n1"),
        ("n1 was registered at h:1", "n1 was registered at h:1"),
    ],
)
def test_a_stored_sentence_is_shown_in_plain_words(stored: str, shown: str) -> None:
    assert in_plain_words(stored) == shown
