"""An undo reverts exactly the rows that nothing has changed since, whatever runs beside it."""

from __future__ import annotations

from dataclasses import replace

import pytest
from flotta import DuplicateError, InvalidArgumentError, OutcomeUnknownError, UnavailableError
from flotta.bulk import undo_plan, undoing
from flotta.bulk.undo_plan import (
    KeyRows,
    Restore,
    Revert,
    Verdict,
    check_earlier_copy,
    decide,
    ignored_prefixes,
    join,
    request_for,
)
from flotta.bulk.undoing import Undo
from flotta.models import Delete, Entry

from tests.unit.client.undo_model import check_seed

SEEDS = range(400)


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr(undoing, "BATCH_ROWS_MAX", 3)


@pytest.mark.usefixtures("small_batches")
def test_undo_agrees_with_the_model():
    verdicts = {verdict for seed in SEEDS for verdict in check_seed(seed)}
    assert verdicts == set(Verdict) - {Verdict.NEVER_CHANGED, Verdict.COPY_MODIFIED, Verdict.REFUSED}


def unconditional(revert, now_ms):
    request = request_for(revert, now_ms)
    return request and replace(request, if_version=None)


def without_ttl(revert, now_ms):
    request = request_for(revert, now_ms)
    return replace(request, ttl_ms=0) if isinstance(request, Restore) else request


def revives_expired_rows(revert, now_ms):
    return request_for(revert, min(now_ms, revert.expire_time_ms - 1))


def matches_by_value(rows, ignored):
    if rows.after and rows.live and rows.after.value == rows.live.value:
        rows = rows._replace(after=replace(rows.after, version=rows.live.version))
    return decide(rows, ignored)


def misses_changed_ttls(rows, ignored):
    return None if rows.before and rows.after and rows.before.value == rows.after.value else decide(rows, ignored)


PLANTED_BUGS = {
    "unconditional writes": (undoing, "request_for", unconditional),
    "drops TTLs": (undoing, "request_for", without_ttl),
    "drops creation times": (undo_plan, "_lost_creation_time", lambda before, live: 0),
    "misses recreated rows": (
        undo_plan,
        "_lost_creation_time",
        lambda before, live: before.create_time_ms if before and not live else 0,
    ),
    "revives expired rows": (undoing, "request_for", revives_expired_rows),
    "matches by value": (undoing, "decide", matches_by_value),
    "misses changed TTLs": (undoing, "decide", misses_changed_ttls),
    "ignores the live row": (undoing, "decide", lambda rows, ignored: decide(rows._replace(after=rows.live), ignored)),
    "keeps inserted rows": (undoing, "decide", lambda rows, ignored: rows.before and decide(rows, ignored)),
    "misses deleted rows": (undoing, "decide", lambda rows, ignored: rows.after and decide(rows, ignored)),
    "reverts queues": (undoing, "decide", lambda rows, _: decide(rows, ())),
    "trusts a modified copy": (undoing, "check_earlier_copy", lambda revert, *_: revert),
    "misses deletes in a copy": (
        undoing,
        "check_earlier_copy",
        lambda revert, row, _: check_earlier_copy(revert, row, 0),
    ),
    "doubts the first millisecond": (
        undoing,
        "check_earlier_copy",
        lambda revert, row, ms: check_earlier_copy(revert, row, ms + 1),
    ),
    "judges updates by their time": (
        undoing,
        "check_earlier_copy",
        lambda revert, row, ms: (
            Verdict.COPY_MODIFIED if row and row.update_time_ms < ms else check_earlier_copy(revert, row, ms)
        ),
    ),
    "hides new rows with a TTL": (undoing, "EXPIRY_SLACK_MS", 1 << 62),
    "retries only one conflict": (undoing, "RETRY_ROWS_MAX", 1),
    "expects exact expiry times": (undo_plan, "EXPIRY_SLACK_MS", 0),
}


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("bug", PLANTED_BUGS)
def test_model_finds_a_planted_bug(monkeypatch, bug):
    monkeypatch.setattr(*PLANTED_BUGS[bug])
    with pytest.raises(AssertionError):
        for seed in SEEDS:
            check_seed(seed)


def row(key, value, version=1, expire_ms=0):
    return Entry(key, value, version, 0, 0, expire_ms)


def test_swapped_copies_are_noticed():
    good = row(b"k", b"good")
    bad = row(b"k", b"bad", 2)
    assert decide(KeyRows(b"k", bad, good, bad), ()) is Verdict.NEVER_CHANGED
    assert decide(KeyRows(b"k", bad, None, bad), ()) is Verdict.NEVER_CHANGED
    expiring = row(b"k", b"good", expire_ms=5)
    assert decide(KeyRows(b"k", expiring, None, expiring), ()) is None


def test_queue_prefix_is_ignored_only_in_tables_with_tags():
    assert ignored_prefixes("t10001") == ()
    assert ignored_prefixes("g10001") == (b"!q{",)


def test_row_that_expires_before_its_write_is_deleted():
    assert request_for(Revert(b"k", row(b"k", b"good", expire_ms=5), 7), 5) == Delete(b"k", 7)


class ScriptedTable:
    def __init__(self, respond):
        self.respond = respond

    def batch(self, requests):
        return [self.respond(request) for request in requests]


def deleted_rows(number, value=b"v"):
    return join((row(b"%06d" % n, value) for n in range(number)), (), ())


@pytest.mark.parametrize(("value_bytes", "held_max"), [(1, 20 + 500), (400_000, 10 + 2)])
def test_memory_is_bounded_even_if_every_row_conflicts(monkeypatch, value_bytes, held_max):
    monkeypatch.setattr(undoing, "BATCH_ROWS_MAX", 500)
    monkeypatch.setattr(undoing, "BATCH_BYTES_MAX", 1 << 20)
    monkeypatch.setattr(undoing, "RETRY_ROWS_MAX", 20)
    monkeypatch.setattr(undoing, "RETRY_BYTES_MAX", 4 << 20)
    results = []

    def checked(keys):
        for read, rows in enumerate(keys):
            assert read - len(results) <= held_max
            yield rows

    table = ScriptedTable(lambda _: DuplicateError("taken"))
    Undo(table, (), results.append).run(checked(deleted_rows(1_200, bytes(value_bytes))), dry_run=False)
    assert [result.verdict for result in results] == [Verdict.CONFLICT] * 1_200


def test_refused_row_does_not_end_the_run_but_a_cluster_error_does():
    responses = [InvalidArgumentError("too large"), UnavailableError("down"), OutcomeUnknownError("no answer"), 9]
    results = []
    table = ScriptedTable(lambda request: responses[int(request.key)])
    with pytest.raises(OutcomeUnknownError):
        Undo(table, (), results.append).run(deleted_rows(4), dry_run=False)
    assert results == [(b"000000", Verdict.REFUSED, "too large"), (b"000003", Verdict.INSERT, "")]


@pytest.mark.parametrize("step", [1, -1])
def test_shifted_unique_values_are_reverted_in_one_run(step):
    """Each row's earlier value is held by its neighbour."""
    before = [row(b"%03d" % n, b"%d" % n) for n in range(100)]
    after = [row(b"%03d" % n, b"%d" % (n + step), 2) for n in range(100)]
    live = {entry.key: entry.value for entry in after}

    def put(request):
        if request.value in live.values():
            return DuplicateError("taken")
        live[request.key] = request.value
        return 3

    results = []
    Undo(ScriptedTable(put), (), results.append).run(join(before, after, after), dry_run=False)
    assert [result.verdict for result in results] == [Verdict.UPDATE] * 100
