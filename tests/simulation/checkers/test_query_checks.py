"""The check of histories with queries rejects wrong ones, and accepts those that only concurrency explains."""

import math

import pytest
from flotta import outside_transaction
from flotta_sim.checkers import SafetyViolation

from tests.simulation.worlds.commits.queries.clients import QueryClients
from tests.simulation.worlds.commits.queries.model import BY_GUEST, BY_ROOM, SEVERAL, Get, Query, Row
from tests.simulation.worlds.commits.queries.serial_search import Operation, check_serializable
from tests.simulation.worlds.commits.queries.world import run_queries

pytestmark = pytest.mark.slow

FIRST, SECOND = KEYS = ("left", b"{l}1"), ("left", b"{l}2")
TAKEN = Query("count", "left", BY_ROOM, ("a", 1))
EARLIEST = Query("scan", "left", BY_ROOM, ("a",), limit=1)
BOOKINGS_SEED = 1


def put(name, began_us, ended_us, key, *reads, day=1, expires_us=0):
    return Operation(name, began_us, ended_us, list(reads), {key: Row(name, "a", day, expires_us=expires_us)})


def read(began_us, ended_us, *reads):
    return Operation(f"read at {began_us}", began_us, ended_us, list(reads))


def check(*operations, lost=()):
    """Puts are stored in the order of the arguments."""
    stored = {key: [one.name for one in operations if key in one.put_keys() and one.name not in lost] for key in KEYS}
    return check_serializable(operations, stored)


def test_unprotected_query_books_a_room_twice(monkeypatch):
    assert not run_queries(BOOKINGS_SEED).violation
    monkeypatch.setattr(QueryClients, "_index_of", lambda _, client, t, query: client.table(query.table).index(BY_ROOM))
    read_inside = QueryClients._read

    async def read_outside(*arguments):
        with outside_transaction():
            return await read_inside(*arguments)

    monkeypatch.setattr(QueryClients, "_read", read_outside)
    violation = run_queries(BOOKINGS_SEED).violation
    assert "no serial order" in violation
    assert "got 0 from Query(method='count'" in violation


def test_only_one_of_two_concurrent_bookings_may_count_nothing():
    assert check(put("ann", 1, 9, FIRST, (TAKEN, 1)), put("bob", 2, 8, SECOND, (TAKEN, 0))) == 2
    with pytest.raises(SafetyViolation, match=r"got 0 from .*, not 1"):
        check(put("ann", 1, 9, FIRST, (TAKEN, 0)), put("bob", 2, 8, SECOND, (TAKEN, 0)))


def test_query_must_see_an_acknowledged_put():
    assert check(put("ann", 1, 4, FIRST), read(3, 5, (TAKEN, 0))) == 2
    with pytest.raises(SafetyViolation, match="no serial order"):
        check(put("ann", 1, 2, FIRST), read(3, 5, (TAKEN, 0)))


def test_limit_depends_only_on_rows_before_its_last():
    seen = (EARLIEST, [(FIRST[1], "ann")])
    assert check(put("ann", 1, 2, FIRST, day=2), put("bob", 3, 4, SECOND, day=3), read(5, 6, seen)) == 3
    with pytest.raises(SafetyViolation, match="no serial order"):
        check(put("ann", 1, 2, FIRST, day=2), put("bob", 3, 4, SECOND, day=1), read(5, 6, seen))


def test_row_expires_once_and_not_early():
    expiring = put("ann", 1, 2, FIRST, expires_us=10)
    assert check(expiring, read(11, 12, (TAKEN, 1)), read(13, 14, (TAKEN, 0))) == 3
    with pytest.raises(SafetyViolation, match="no serial order"):
        check(expiring, read(3, 9, (TAKEN, 0)))
    with pytest.raises(SafetyViolation, match="no serial order"):
        check(expiring, read(11, 12, (Get(FIRST), None)), read(13, 14, (TAKEN, 1)))


def test_unanswered_put_counts_only_if_it_is_stored():
    unanswered = put("ann", 1, math.inf, FIRST)
    assert check(unanswered, read(3, 4, (TAKEN, 0)), read(5, 6, (TAKEN, 1))) == 3
    with pytest.raises(SafetyViolation, match="no serial order"):
        check(unanswered, read(5, 6, (TAKEN, 1)), lost=["ann"])


def test_stored_puts_must_match_the_answers():
    with pytest.raises(SafetyViolation, match="but is only in"):
        check(put("ann", 1, 2, FIRST), lost=["ann"])
    with pytest.raises(SafetyViolation, match="lost a conflict or was refused"):
        check_serializable([], {FIRST: ["ann"]})
    with pytest.raises(SafetyViolation, match="twice"):
        check_serializable([put("ann", 1, 2, FIRST)], {FIRST: ["ann", "ann"]})


def test_list_has_an_entry_for_each_item():
    rows = {FIRST: Row("ann", "a", 1, ("bob", "cy")), SECOND: Row("bob", "a", 1, ("cy",))}
    assert Query("count", "left", BY_GUEST, start="b").result(rows) == 3
    assert Query("get", "left", BY_GUEST, ("cy",)).result(rows) == SEVERAL
    assert Query("scan", "left", BY_GUEST, start="b", limit=1, reverse=True).result(rows) == [(SECOND[1], "bob")]
