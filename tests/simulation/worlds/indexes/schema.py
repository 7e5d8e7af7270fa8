"""The tables and indexes of this world. `default` keeps one shard; `tagged` splits and merges."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from flotta import IndexField
from flotta._async.indexes import indexes
from flotta_cluster.indexes.definitions import FIRST_EXTRACTION, SECOND_EXTRACTION
from flotta_coordinator.api import indexes_service

from tests.harness.storage.index_oracle import (
    CITY,
    DAY,
    LOCAL,
    NAME,
    OWNER,
    PAID,
    PRICE,
    RANK,
    SCORE,
    SEEN,
    TAGS,
    IndexRules,
)

SINGLE, TAGGED = "default", "tagged"
KEYS = {
    SINGLE: [b"k%d" % number for number in range(7)],
    TAGGED: [b"{%c}%d" % (tag, number) for tag in b"abcd" for number in range(3)],
}
# Both tables also have these, which ordinary writes leave alone.
LOADED_KEYS = (b"{w}0", b"{x}0", b"{y}0", b"{z}0")
TWIN_KEYS = (b"{t}0", b"{t}1")
CODE, TAG = IndexField("code", "str"), IndexField("$tag")
STRICT = "strict"
INDEXES = {
    "code": IndexRules((CODE,)),
    "tag-code": IndexRules((TAG, CODE)),
    "first-code": IndexRules((CODE,), is_first_extraction=True),
    "first-tag-code": IndexRules((TAG, CODE), is_first_extraction=True),
    "first-name-rank": IndexRules((NAME, RANK), is_first_extraction=True),
    "first-seen": IndexRules((SEEN, SCORE), is_first_extraction=True),
    "name": IndexRules((NAME,)),
    "name-rank": IndexRules((NAME, RANK)),
    "seen": IndexRules((SEEN, SCORE)),
    "wide": IndexRules((PAID, DAY, OWNER, SCORE)),
    "recent": IndexRules((PAID, IndexField("$created"))),
    "tag-updated": IndexRules((TAG, IndexField("$updated"))),
    "city-price": IndexRules((CITY, PRICE, LOCAL)),
    "tags": IndexRules((TAGS, RANK)),
    "paid-tags": IndexRules((PAID, TAGS)),
    STRICT: IndexRules((RANK,)),
}
UNIQUE = {SINGLE: ("code", "first-code"), TAGGED: ("tag-code", "first-tag-code")}
"""A run uses one for each table."""
ORDERED = {
    SINGLE: (
        *("first-name-rank", "first-seen", "name", "name-rank", "seen", "wide", "recent", "city-price"),
        *("tags", "paid-tags", STRICT) * 2,
    )
}
ORDERED[TAGGED] = (*ORDERED[SINGLE], "tag-updated")
SUMMED = ("name-rank", "city-price", "tags")
"""`tagged` begins with one of these, so that sums meet its first split or merge."""


@contextmanager
def extraction_by_name() -> Iterator[None]:
    """Some indexes get the first extraction, as if they had been created before an upgrade."""
    create_index = indexes_service.CreateIndex

    def with_extraction(table_id: str, spec: Any) -> Any:
        extraction = FIRST_EXTRACTION if INDEXES[spec.name].is_first_extraction else SECOND_EXTRACTION
        return create_index(table_id, replace(spec, extraction=extraction))

    # The oracle knows the exact page of an index with invalid rows, so the SDK need not refuse one.
    with (
        patch.object(indexes_service, "CreateIndex", with_extraction),
        patch.object(indexes, "needs_check", lambda *_: False),
    ):
        yield
