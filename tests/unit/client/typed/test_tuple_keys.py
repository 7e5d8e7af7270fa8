"""`flotta.key` keeps the order and the prefixes of tuples. The published test vectors pin its format."""

import enum
import itertools
import json
from datetime import UTC, date, datetime, timedelta, timezone
from pathlib import Path
from uuid import UUID

import pytest
from flotta import InvalidArgumentError, key, split_key
from flotta_cluster.hashing import is_within_one_tag, tag_of
from flotta_cluster.ranges import after_prefix
from hypothesis import given
from hypothesis import strategies as st

EAST = timezone(timedelta(hours=9))
TIMES = st.datetimes(timezones=st.sampled_from([UTC, EAST])).filter(lambda time: time.year > 1)
COLUMNS = [
    st.text(),
    st.text("a#%{}~"),
    st.integers(1 - 10**26, 10**26 - 1),
    st.uuids(),
    st.dates(),
    TIMES,
    st.binary(),
]
ROWS = st.lists(st.sampled_from(COLUMNS), min_size=1, max_size=3).flatmap(lambda kinds: st.lists(st.tuples(*kinds)))
VECTORS = json.loads((Path(__file__).resolve().parents[4] / "docs/reference/key-vectors.json").read_bytes())
PARSERS = {
    "string": str,
    "integer": int,
    "date": date.fromisoformat,
    "datetime": datetime.fromisoformat,
    "uuid": UUID,
    "bytes": bytes.fromhex,
}


def value_of(part):
    ((kind, text),) = part.items()
    return PARSERS[kind](text)


def test_published_keys_are_right_and_in_order():
    assert {kind for vector in VECTORS["keys"] for part in vector["parts"] for kind in part} == PARSERS.keys()
    for vector in VECTORS["keys"]:
        tag = {"tag": value_of(vector["tag"])} if "tag" in vector else {}
        parts = [value_of(part) for part in vector["parts"]]
        assert key(*parts, **tag).decode() == vector["key"]
        assert split_key(vector["key"]) == (*tag.values(), *parts)
    published = [vector["key"].encode() for vector in VECTORS["keys"]]
    assert published == sorted(published)


@pytest.mark.parametrize("vector", VECTORS["tags"])
def test_published_tags_are_right(vector):
    assert tag_of(vector["key"].encode()).decode() == vector["tag"]


@pytest.mark.parametrize("text", VECTORS["invalid_keys"])
def test_published_invalid_keys_are_refused(text):
    with pytest.raises(InvalidArgumentError):
        split_key(text)


def check_order_and_split(rows):
    assert [split_key(data) for data in sorted(key(*row) for row in rows)] == sorted(rows)
    assert not set(b"{}") & set(b"".join(key(*row) for row in rows))


@given(ROWS)
def test_keys_sort_and_nest_like_tuples(rows):
    keys = {row[:length]: key(*row[:length]) for row in rows for length in range(4)}
    check_order_and_split(keys)
    for row, prefix in itertools.product(keys, keys):
        assert keys[row].startswith(keys[prefix]) == (row[: len(prefix)] == prefix)


def test_order_at_every_escape_and_length_boundary():
    letters = ["", *map(chr, range(0x82)), "\uffff", "\U00010000"]
    check_order_and_split([(letter + rest, 1) for letter in letters for rest in ("", "\0", "#", "25", "7B", "~")])
    check_order_and_split(
        [(sign * (10**power + step), "") for sign in (1, -1) for power in range(26) for step in (-1, 0)]
    )


@given(st.one_of(COLUMNS), st.one_of(COLUMNS))
def test_only_the_tag_selects_the_shard(tag, part):
    data, prefix = key(part, tag=tag), key(tag=tag)
    assert tag_of(data) == key(tag) and split_key(data) == (tag, part)
    assert data.startswith(prefix) and is_within_one_tag(prefix, after_prefix(prefix))


def test_enums_count_as_their_values():
    assert key(enum.Enum("Text", {"A": "a"}, type=str).A, enum.IntEnum("Number", "A").A) == key("a", 1)


@pytest.mark.parametrize(
    "part",
    [
        None,
        True,
        1.0,
        ("a",),
        "\ud800",
        10**26,
        -(10**26),
        datetime.fromisoformat("2027-01-01"),
        datetime(1, 1, 1, tzinfo=EAST),
    ],
)
def test_bad_part_is_named(part):
    with pytest.raises(InvalidArgumentError, match=r"parts\[1\]"):
        key("a", part)


def test_long_key_is_rejected():
    assert len(key("a" * 1021)) == 1024
    with pytest.raises(InvalidArgumentError, match="1025 bytes long; the limit is 1024"):
        key("a" * 1022)


@pytest.mark.parametrize(
    "data", ["ann", "s:a", "s:%61#", "i:b07#", "i:Z9#", "i:#", "q:#", "{}", "{s:a#", "t:2027-01-01#", b"s:\xff#"]
)
def test_foreign_key_is_not_split(data):
    with pytest.raises(InvalidArgumentError, match="was not built by"):
        split_key(data)


@pytest.mark.parametrize("parts", [(), (1,)])
def test_tag_of_none_is_refused(parts):
    with pytest.raises(InvalidArgumentError, match="tag is None"):
        key(*parts, tag=None)
