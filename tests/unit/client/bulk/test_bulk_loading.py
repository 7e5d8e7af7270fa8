"""`flotta load` writes each row once, whatever interrupts it, and continues where it stopped."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from flotta import Client, OutcomeUnknownError, PermissionDeniedError, UnavailableError
from flotta._sync.commits.batch_writer import BatchWriter
from flotta.bulk import loading, plan
from flotta.bulk.fields import BadInput
from flotta.bulk.formats import read_rows
from flotta.bulk.journal import Journal, UnusableJournal
from flotta.bulk.loading import Loading
from flotta.bulk.plan import OnConflict
from flotta_cluster.error_info import ErrorInfo, ErrorReason
from flotta_cluster.hashing import shard_index
from flotta_proto.flotta.txn_pb2 import CommitResponse, PutStep, PutUntilStep
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.loop_thread import LoopThread

HOUR_MS = 3_600_000
NOW_MS = 1_800_000_000_000


class CutWriter(BatchWriter):
    """The user presses Ctrl-C after this many rounds were applied; no answer is seen."""

    rounds_left = 1 << 30

    def write(self, *given: Any) -> Any:
        outcomes = list(super().write(*given))
        CutWriter.rounds_left -= 1
        if CutWriter.rounds_left < 0:
            raise KeyboardInterrupt
        return outcomes


@pytest.fixture
def gateway() -> Iterator[FakeGateway]:
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway(knows_commits=True).start())
        yield gateway
        loop.run(gateway.kill())


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "LOAD_BATCH_ROWS_MAX", 4)
    monkeypatch.setattr(loading, "BatchWriter", CutWriter)
    monkeypatch.setattr(CutWriter, "rounds_left", 1 << 30)


class Desk:
    """A file, and a user who loads it at a given time."""

    def __init__(self, gateway: FakeGateway, journal: Path) -> None:
        assert gateway.commits is not None
        self.gateway = gateway
        self.commits = gateway.commits
        self.journal = journal
        self.now_ms = NOW_MS
        self.addresses = (gateway.address,)
        self.timeout_ms = 30_000

    def load(self, text: str, answered: int = 1 << 30, *, on_conflict: OnConflict = OnConflict.REPLACE) -> Loading:
        """`answered`: so many rounds have an answer before Ctrl-C."""
        CutWriter.rounds_left = answered
        with Client(self.gateway.address) as client:
            done = Loading(
                client,
                self.addresses,
                Journal(self.journal),
                self.timeout_ms,
                now_ms=lambda: self.now_ms,
                on_conflict=on_conflict,
            )
            done.run(read_rows(io.BufferedReader(io.BytesIO(text.encode()))))
            return done

    def wait(self, hours: float) -> None:
        if hours:
            self.commits.forget_ids()
            self.now_ms += round(hours * HOUR_MS)

    def values(self) -> dict[str, str]:
        return {key.decode(): row.value.decode() for key, row in sorted(self.gateway.rows.items())}


@pytest.fixture
def desk(gateway: FakeGateway, tmp_path: Path) -> Desk:
    return Desk(gateway, tmp_path / "rows.csv.loading")


def table(count: int) -> str:
    return "key,value\n" + "".join(f"k{number:02},v{number}\n" for number in range(count))


def expected(count: int) -> dict[str, str]:
    return {f"k{number:02}": f"v{number}" for number in range(count)}


def test_all_rows_are_written_in_batches(desk: Desk) -> None:
    done = desk.load(table(10))
    assert (done.rows, done.resumed_at, desk.values()) == (10, 0, expected(10))
    assert desk.commits.sizes == [4, 4, 2]
    assert not desk.journal.exists()


@pytest.mark.parametrize("answered", [0, 1, 2])
def test_interrupted_load_resumes_without_duplicate_writes(desk: Desk, answered: int) -> None:
    with pytest.raises(KeyboardInterrupt):
        desk.load(table(10), answered)
    assert desk.journal.exists()
    done = desk.load(table(10))
    assert (done.rows, done.resumed_at) == (10, 4 * answered)
    assert desk.values() == expected(10)
    assert desk.gateway.version == 10, "a row was written twice"
    assert not desk.journal.exists()


def test_nothing_is_written_twice_after_request_ids_expire(desk: Desk) -> None:
    with pytest.raises(KeyboardInterrupt):
        desk.load(table(10), answered=1)
    gateway = desk.gateway
    desk.wait(24)
    del gateway.rows[b"k06"]  # as if it had never been written
    with Client(gateway.address) as other_client:
        other_client.put("k01", "newer")
        other_client.put("k05", "newer")
        other_client.put("k09", "older")
    desk.load(table(10))
    assert desk.values() == expected(10) | {"k01": "newer", "k05": "newer"}
    assert gateway.version == 8 + 3 + 1 + 2


def test_if_absent_keeps_existing_values_and_first_live_row(desk: Desk) -> None:
    with Client(desk.gateway.address) as client:
        client.put("a", "newer")
    rows = ["a,old,", f"b,expired,{NOW_MS - 1}", f"b,first,{NOW_MS + HOUR_MS}", "b,second,", "b,next batch,", "c,1,"]
    done = desk.load("\n".join(["key,value,expire_time_ms", *rows, ""]), on_conflict=OnConflict.SKIP)
    assert desk.values() == {"a": "newer", "b": "first", "c": "1"}
    assert (done.rows, done.unwritten.expired, done.unwritten.skipped) == (6, 1, 3)


@pytest.mark.parametrize("hours", [0, 24])
def test_if_absent_holds_after_an_interruption(desk: Desk, hours: int) -> None:
    with Client(desk.gateway.address) as client:
        client.put("k05", "newer")
    with pytest.raises(KeyboardInterrupt):
        desk.load(table(10), answered=1, on_conflict=OnConflict.SKIP)
    desk.wait(hours)
    with pytest.raises(UnusableJournal, match="started with --if-absent"):
        desk.load(table(10))
    done = desk.load(table(10), on_conflict=OnConflict.SKIP)
    assert (desk.values(), done.unwritten.skipped) == (expected(10) | {"k05": "newer"}, 1)


def test_long_pause_within_a_load_writes_nothing_twice(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """A laptop that slept before an answer arrived: the ids are as old as after a restart."""
    write = CutWriter.write

    def sleep_once(writer: CutWriter, *given: Any) -> Any:
        write(writer, *given)
        monkeypatch.setattr(CutWriter, "write", write)
        desk.wait(24)
        raise OutcomeUnknownError("no answer")

    monkeypatch.setattr(CutWriter, "write", sleep_once)
    desk.load(table(4))
    assert (desk.values(), desk.gateway.version) == (expected(4), 4)


def test_rows_in_doubt_are_judged_by_the_shards_that_had_them(desk: Desk) -> None:
    """A merged row keeps the version of its old shard, which may be greater than all those of the other one."""
    with pytest.raises(KeyboardInterrupt):
        desk.load(table(4), answered=0)
    content = json.loads(desk.journal.read_text())
    content["revisions"] = {"shard-0": 50, "shard-1": 0}
    content["round"]["shards"] = 2
    desk.journal.write_text(json.dumps(content))
    desk.gateway.rows = {key: gw.KeyValue(key=key, value=b"other", version=40) for key in desk.gateway.rows}
    desk.gateway.version = 60
    desk.wait(1)
    desk.load(table(4))
    newer = [key for key in expected(4) if shard_index(key.encode(), 2) == 1]
    assert (len(newer), desk.values()) == (2, expected(4) | dict.fromkeys(newer, "other"))


def test_load_that_is_resumed_without_replace_overwrites_nothing(desk: Desk) -> None:
    desk.load("key,value\nk01,other\n")
    desk.commits.script = [gw.Status(code=gw.Status.PERMISSION_DENIED, message="no")]
    with pytest.raises(PermissionDeniedError):
        desk.load(table(2))
    with pytest.raises(BadInput, match="line 3: its key has a different value"):
        desk.load(table(2), on_conflict=OnConflict.REFUSE)
    assert desk.values() == {"k00": "v0", "k01": "other"}


def test_equal_rows_cost_one_commit_for_each_batch(desk: Desk) -> None:
    desk.load(table(6))
    desk.load(table(6), on_conflict=OnConflict.REFUSE)
    assert (desk.commits.sizes, desk.gateway.version) == ([4, 2, 4, 2], 6)


def test_load_whose_rows_were_all_refused_leaves_no_journal(desk: Desk) -> None:
    desk.load("key,value\nk00,other\n")
    with pytest.raises(BadInput, match="line 2: its key has a different value"):
        desk.load(table(1), on_conflict=OnConflict.REFUSE)
    assert not desk.journal.exists()
    assert desk.load(table(1), on_conflict=OnConflict.SKIP).unwritten.skipped == 1


def test_different_value_is_kept_until_the_load_is_resumed_with_replace(desk: Desk) -> None:
    desk.load("key,value\nk00,v0\nk05,other\n")
    with pytest.raises(BadInput, match="line 7: its key has a different value in the table; --replace"):
        desk.load(table(6), on_conflict=OnConflict.REFUSE)
    assert desk.values() == expected(6) | {"k05": "other"}
    assert desk.load(table(6)).resumed_at == 4
    assert (desk.values(), desk.gateway.version) == (expected(6), 7)


@pytest.mark.parametrize("hours", [0, 24])
def test_interrupted_load_does_not_conflict_with_its_own_rows(desk: Desk, hours: int) -> None:
    with pytest.raises(KeyboardInterrupt):
        desk.load(table(10), answered=1, on_conflict=OnConflict.REFUSE)
    desk.wait(hours)
    desk.load(table(10), on_conflict=OnConflict.REFUSE)
    assert (desk.values(), desk.gateway.version) == (expected(10), 10)


@pytest.mark.parametrize("hours", [0, 24])
def test_equal_row_lives_at_least_as_long_as_the_file_says(desk: Desk, hours: int) -> None:
    week_ms = 7 * 24 * HOUR_MS
    text = f"key,value,ttl_ms\nsooner,1,{week_ms}\nendless,1,\nlater,1,{week_ms}\nsame,1,{week_ms}\n"
    desk.load(text)
    stored = {b"sooner": 2 * 24 * HOUR_MS, b"endless": week_ms, b"later": 2 * week_ms, b"same": week_ms}
    for key, left_ms in stored.items():
        desk.gateway.rows[key].expire_time_ms = NOW_MS + left_ms
    with pytest.raises(KeyboardInterrupt):
        desk.load(text, answered=0, on_conflict=OnConflict.REFUSE)
    desk.wait(hours)
    done = desk.load(text, on_conflict=OnConflict.REFUSE)
    ttls = {put.key: put.ttl_ms for put in desk.commits.puts[-2:]}
    assert ttls == {b"sooner": week_ms - hours * HOUR_MS, b"endless": 0}
    assert (desk.gateway.version, done.unwritten.outliving) == (4 + 2, 1)


def test_rejected_row_is_reported_with_its_line(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    put = desk.gateway._put
    status = gw.Status(code=gw.Status.PAYLOAD_TOO_LARGE, message="value is 17 bytes long; the limit is 16")
    too_long = gw.PutResponse(status=status)
    monkeypatch.setattr(desk.gateway, "_put", lambda request: too_long if request.value == b"v1" else put(request))
    with pytest.raises(BadInput, match="line 3: value is 17 bytes long; the limit is 16"):
        desk.load(table(6))
    done = desk.load(table(6).replace("v1", "w1"))
    assert (done.rows, desk.values()) == (6, expected(6) | {"k01": "w1"})
    assert desk.gateway.version == 6


def refuse_equal_values(gateway: FakeGateway, monkeypatch: pytest.MonkeyPatch) -> None:
    """Like a unique index on the whole value: the refusal is remembered under the request id."""
    put = gateway._put

    def put_unique(request: gw.PutRequest) -> gw.PutResponse:
        if any(row.value == request.value and key != request.key for key, row in gateway.rows.items()):
            return gw.PutResponse(status=gw.Status(code=gw.Status.INVALID_ARGUMENT, message="duplicate"))
        return put(request)

    monkeypatch.setattr(gateway, "_put", put_unique)


@pytest.mark.parametrize("hours", [0, 24])
def test_load_finishes_once_the_other_row_of_a_duplicate_is_corrected(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, hours: int
) -> None:
    refuse_equal_values(desk.gateway, monkeypatch)
    with pytest.raises(BadInput, match="line 3: duplicate; 1 later row of the same batch loaded, up to line 4"):
        desk.load("key,value\na,1\nb,1\nc,3\n")
    desk.gateway.rows[b"c"].value = b"newer"
    desk.wait(hours)
    assert desk.load("key,value\na,2\nb,1\nc,3\n").rows == 3
    assert desk.values() == {"a": "2", "b": "1", "c": "newer"}
    assert not desk.journal.exists()


def test_correction_can_be_undone(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    refuse_equal_values(desk.gateway, monkeypatch)
    for text in ("key,value\na,1\nb,1\n", "key,value\na,2\nb,2\n"):
        with pytest.raises(BadInput, match="line 3: duplicate"):
            desk.load(text)
    desk.load("key,value\na,1\nb,2\n")
    assert desk.values() == {"a": "1", "b": "2"}


def test_refusal_that_an_interrupted_load_never_saw_is_not_repeated(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    refuse_equal_values(desk.gateway, monkeypatch)
    desk.load("key,value\nold,1\n")
    with pytest.raises(KeyboardInterrupt):
        desk.load("key,value\na,1\nb,2\n", answered=0)
    del desk.gateway.rows[b"old"]
    desk.load("key,value\na,1\nb,2\n")
    assert desk.values() == {"a": "1", "b": "2"}
    assert desk.gateway.version == 3, "a row was written twice"


def test_last_row_of_a_key_wins(desk: Desk) -> None:
    desk.load("key,value\na,1\na,2\nb,1\na,3\nc,1\nb,2\n")
    assert desk.values() == {"a": "3", "b": "2", "c": "1"}


@pytest.mark.parametrize("knows_times", [True, False])
def test_expired_rows_are_skipped_and_others_keep_their_expiry(desk: Desk, knows_times: bool) -> None:
    desk.commits.knows_times = knows_times
    rows = [
        {"key": "gone", "value": "1", "expire_time_ms": NOW_MS - 1},
        {"key": "until", "value": "1", "expire_time_ms": NOW_MS + 5_000},
        {"key": "for", "value": "1", "ttl_ms": 7_000},
    ]
    done = desk.load("\n".join(map(json.dumps, rows)))
    assert (done.rows, done.unwritten.expired) == (3, 1)
    until = PutUntilStep(expire_at_ms=NOW_MS + 5_000) if knows_times else PutStep(ttl_ms=5_000)
    until.key = b"until"
    until.value = b"1"
    assert desk.commits.puts == [until, PutStep(key=b"for", value=b"1", ttl_ms=7_000)]


def test_row_that_has_expired_by_the_clock_of_the_cluster_is_skipped(desk: Desk) -> None:
    status = gw.Status(code=gw.Status.PRECONDITION_FAILED, info=ErrorInfo(ErrorReason.EXPIRY_PASSED).to_message())
    desk.commits.script = [status]
    assert desk.load(f"key,value,expire_time_ms\na,1,{NOW_MS + 1}\n").unwritten.expired == 1


def test_ttl_starts_at_the_first_attempt(desk: Desk) -> None:
    text = '{"key": "a", "value": "1", "ttl_ms": 900000}\n{"key": "b", "value": "1", "ttl_ms": 5}\n'
    with pytest.raises(KeyboardInterrupt):
        desk.load(text, answered=0)
    desk.gateway.rows.clear()
    desk.wait(1 / 6)
    desk.load(text)
    assert [(put.key, put.ttl_ms) for put in desk.commits.puts[2:]] == [(b"a", 300_000)]


def test_commits_shrink_to_the_gateway_limit(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "LOAD_BATCH_ROWS_MAX", 40)
    desk.commits.script = [gw.Status(code=gw.Status.PAYLOAD_TOO_LARGE, message="too large")]
    desk.load(table(40))
    assert (sorted(desk.commits.sizes), desk.gateway.version) == ([8, 32, 40], 40)


def test_load_gives_up_if_no_round_settles_a_row(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(desk.commits, "_apply", lambda *_: CommitResponse(status=gw.Status(code=gw.Status.OK)))
    with pytest.raises(UnavailableError, match="20 attempts have failed"):
        desk.load(table(1))


def test_journal_of_another_release_is_refused(desk: Desk) -> None:
    desk.journal.write_text(json.dumps({"format": 1, "load": "5f", "gateways": desk.addresses, "rows": 4}))
    with pytest.raises(
        UnusableJournal, match="another release of Flotta; finish the load with that release, or remove"
    ):
        desk.load(table(10))
    assert not desk.commits.sizes


def test_load_cannot_resume_with_another_file_or_cluster(desk: Desk) -> None:
    with pytest.raises(KeyboardInterrupt):
        desk.load(table(10), answered=1)
    with pytest.raises(UnusableJournal, match=r"the first 4 rows are not those that were loaded; .*remove .*loading"):
        desk.load(table(10).replace("v2", "w2"))
    with pytest.raises(UnusableJournal, match="the first 4 rows are not those"):
        desk.load(table(3))
    with pytest.raises(UnusableJournal, match="the first 8 rows are not those that were sent"):
        desk.load(table(10).replace("v6", "w6"))
    before, desk.addresses = desk.addresses, ("other:7000",)
    with pytest.raises(UnusableJournal, match=f"--gateway other:7000,{before[0]} if that is the same cluster"):
        desk.load(table(10))
    desk.addresses = before
    desk.gateway.version = 2
    with pytest.raises(UnusableJournal, match="not the cluster where the load was started"):
        desk.load(table(10))
    desk.journal.write_text("{")
    with pytest.raises(UnusableJournal, match="name a new file with --state FILE"):
        desk.load(table(10))


def test_load_cannot_resume_in_a_new_cluster_at_the_same_address(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loading, "read_cluster_id", lambda *_: "first")
    with pytest.raises(KeyboardInterrupt):
        desk.load(table(10), answered=1)
    monkeypatch.setattr(loading, "read_cluster_id", lambda *_: "second")
    with pytest.raises(UnusableJournal, match="not the cluster where the load was started"):
        desk.load(table(10))
    monkeypatch.setattr(loading, "read_cluster_id", lambda *_: "first")
    assert desk.load(table(10)).resumed_at == 4


def test_load_cannot_resume_once_all_its_rows_are_deleted(desk: Desk) -> None:
    with pytest.raises(KeyboardInterrupt):
        desk.load(table(10), answered=1)
    last = desk.gateway.rows[b"k03"]
    desk.gateway.rows.clear()
    with pytest.raises(UnusableJournal, match="the table has lost the 4 rows that were loaded; remove"):
        desk.load(table(10))
    assert not desk.values()
    desk.gateway.rows[b"k03"] = last
    assert desk.load(table(10)).resumed_at == 4


def test_load_waits_for_the_cluster_and_eventually_gives_up(desk: Desk) -> None:
    no_leader = gw.Status(code=gw.Status.UNAVAILABLE, message="shard-0 has no leader")
    desk.gateway.script = [no_leader]
    desk.commits.script = [no_leader, grpc.StatusCode.UNAVAILABLE, no_leader]
    assert desk.load(table(3)).rows == 3
    assert desk.gateway.version == 3
    desk.commits.script = [no_leader] * 100
    desk.timeout_ms = 300
    with pytest.raises(UnavailableError, match="shard-0 has no leader"):
        desk.load(table(3))
