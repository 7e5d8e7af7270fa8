"""Confirmation texts for table changes, and parsing of numeric input."""

from __future__ import annotations

import pytest
from flotta_admin.cluster.table_pages import page_of
from flotta_admin.console.forms import field_and_reason, whole_number
from flotta_admin.console.table_effects import of_drop, of_replicas, of_shard_count
from flotta_cluster.error_info import ErrorInfo
from flotta_cluster.errors import InvalidArgument
from flotta_proto.kvdb import coordinator_pb2 as pb

SHARDS = [pb.ShardRecord(shard_id=f"t1-{index}", replicas=["a", "b", "c"]) for index in range(4)]
TABLE = pb.TableRecord(table_id="t1", name="orders", num_shards=4, replication_factor=3)


@pytest.mark.parametrize(
    ("wanted", "way", "replicas", "splits", "merges"),
    [
        (8, "4 shards split into 8", 24, True, False),
        (2, "4 shards merge into 2", 6, False, True),
        (6, "4 shards split into 12, which merge into 6", 18, True, True),
    ],
)
def test_shard_count_change_is_described(wanted: int, way: str, replicas: int, splits: bool, merges: bool) -> None:
    effects = of_shard_count(TABLE, SHARDS, wanted)
    assert effects[0] == f"{way}. Reads and writes continue during the change."
    assert effects[-1] == f"The table has 12 replicas now and will have {replicas}."
    assert any("A split can be cancelled only" in one for one in effects) is splits
    assert any("For the merge" in one for one in effects) is merges


def test_replica_count_change_is_described() -> None:
    assert of_replicas(5, SHARDS, 5) == [
        "8 replicas will be added by copying the rows of their shards.",
        "Reads and writes continue during the change.",
        "With 5 replicas, a shard still accepts writes while 2 of its nodes are down.",
    ]
    assert of_replicas(5, SHARDS, 2)[::2] == [
        "4 replicas will be removed.",
        "With 2 replicas, a shard rejects writes while one of its nodes is down.",
    ]
    assert of_replicas(3, SHARDS, 5)[:2] == [
        "No replicas will be added or removed now.",
        "Only 3 nodes can hold replicas, so each shard will have 3 until you add nodes.",
    ]


def test_drop_describes_what_is_lost() -> None:
    size = "It has 4 shards with 12 replicas on 3 nodes."
    backup = "They can be recovered only from a backup or an archive."
    assert of_drop(SHARDS, 1234, all_counted=True) == [
        "All rows in this table will be deleted: 1,234 rows.",
        size,
        backup,
    ]
    assert of_drop(SHARDS, 9, all_counted=False)[0] == "All rows in this table will be deleted: more than 9 rows."
    assert of_drop(SHARDS, 0, all_counted=False) == ["All rows in this table will be deleted.", size, backup]
    assert of_drop(SHARDS, 0, all_counted=True) == ["The table has no rows.", size]


@pytest.mark.parametrize(("typed", "number"), [("1", 1), (" 4,096 ", 4096), ("1 000", 1000), ("1\u202f000", 1000)])
def test_human_formatted_numbers_are_parsed(typed: str, number: int) -> None:
    assert whole_number(typed, 1, 4096) == (number, "")


@pytest.mark.parametrize(
    "typed", ["", "0", "4097", "-1", "1.5", "1,5", "1 2", "1,0000", ",100", "x", "²", "٣", "9" * 5000, "1e3"]
)
def test_invalid_or_out_of_range_numbers_are_refused(typed: str) -> None:
    assert whole_number(typed, 1, 4096)[1].startswith("Enter a whole number from 1 to 4096")


def test_pages_link_to_previous_and_next() -> None:
    tables = [pb.TableRecord(name=name) for name in "abcdefg"]

    def page(after: str) -> tuple[str, str | None, str | None]:
        found = page_of(tables, after, 3)
        return "".join(one.name for one in found.tables), found.previous, found.following

    assert page("") == ("abc", None, "c")
    assert page("c") == ("def", "", "f")
    assert page("f") == ("g", "c", None)
    assert page("bb") == ("cde", "", "e")
    assert page("z") == ("", "d", None)
    assert page_of([], "", 3).following is None


@pytest.mark.parametrize(
    ("message", "field", "expected"),
    [
        ("num_shards: shard-3 is moving", "num_shards", ("num_shards", "shard-3 is moving")),
        ("name: there is a table 'a: b' already", "name", ("name", "there is a table 'a: b' already")),
        ("token: too long", "token", ("", "token: too long")),
        ("name: no answer", "", ("", "name: no answer")),
    ],
)
def test_refusals_are_shown_without_the_field_name(message: str, field: str, expected: tuple[str, str]) -> None:
    assert field_and_reason(InvalidArgument(message, ErrorInfo(field=field))) == expected
    assert field_and_reason(InvalidArgument(message, ErrorInfo(field=expected[0]))) == expected
