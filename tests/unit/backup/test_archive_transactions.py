"""Restores have each transaction across shards whole or not at all."""

from itertools import count
from random import Random

import pytest
from flotta_backup.format.names import ShardKey
from flotta_backup.pitr.bounds import Bounds
from flotta_backup.pitr.plan import NotYet
from flotta_cluster.errors import PreconditionFailed
from flotta_cluster.hashing import table_key_hash
from flotta_proto.flotta.cross_shard_pb2 import Decision, Vote
from flotta_proto.flotta.watch_pb2 import Change
from made_archive import MadeArchive, MadeTable
from test_archive_as_of import T0, restored

SHARDS = [ShardKey("t1", index, 3) for index in range(3)]


def vote_of(key, revision, has_rows=True):
    place = {"shard_id": key.shard_id, "shard_index": key.shard_index, "shard_count": key.shard_count}
    return Vote(**place, revision=revision, has_rows=has_rows)


def random_logs(random):
    """The changes of each shard, its last revision, and for each transaction its votes and changes by shard."""
    logs, now, made = {key: [] for key in SHARDS}, dict.fromkeys(SHARDS, 0), []

    def transaction(number):
        home, *others = random.sample(SHARDS, random.choice([2, 2, 3]))
        votes, changes = {}, {}
        for key in [*others, home]:
            yield
            now[key] += 1
            votes[key] = vote_of(key, now[key], random.random() < 0.8)
        decision = Decision(attempt={"id": b"%d" % number}, home=votes[home], votes=[votes[key] for key in others])
        made.append((votes, changes))
        for key in [home, *others]:
            now[key] += key != home
            if votes[key].has_rows:
                changes[key] = now[key]
                logs[key].append(Change(revision=now[key], decision=decision.SerializeToString()))
            yield

    running = [transaction(number) for number in range(6)]
    while running:
        if next(one := random.choice(running[:3]), "ended"):
            running.remove(one)
    return logs, now, made


def check_rule(kind, seed):
    random = Random(seed)
    logs, ends, made = random_logs(random)
    first = {key: random.randint(0, ends[key]) for key in SHARDS}
    dumps = {key: random.randint(0, first[key]) * (seed % 2) for key in SHARDS}
    bounds, got = kind(dumps, {}), set()
    later = {key: [one for one in logs[key] if one.revision > first[key]] for key in SHARDS}
    for key in SHARDS:
        bounds.include(key, [one for one in logs[key] if dumps[key] < one.revision <= first[key]])
        bounds.offer(key, later[key])
    bounds.close()
    for key in SHARDS:
        got |= {(key, one.revision) for one in logs[key] if one.revision <= first[key]}
        got |= {(key, one.revision) for one in bounds.chosen(key, later[key])}
    # The least set of transactions that has those within the first bounds, and all that precede one of its members.
    inside = [
        (votes, changes)
        for votes, changes in made
        if any(changes[key] <= first[key] or votes[key].revision <= dumps[key] for key in changes)
    ]
    for votes, changes in inside:
        if any(changes[key] > dumps[key] for key in changes):  # otherwise only the dumps know of it
            inside += [
                one
                for one in made
                if one not in inside and any(key in votes and at <= votes[key].revision for key, at in one[1].items())
            ]
    assert got == {change for _, changes in inside for change in changes.items()}
    assert not bounds.awaited


def test_the_rule_chooses_the_least_set_of_whole_transactions():
    for seed in range(400):
        check_rule(Bounds, seed)


class RaisesOnce(Bounds):
    def close(self):
        self._offered = {attempt: one for attempt, one in self._offered.items() if self._is_in(*one)}
        super().close()


class RaisesNothing(Bounds):
    def _raise(self, shard, revision):
        pass


class OverlooksDumps(Bounds):
    def _is_dumped(self, shard, vote):
        return False


class RaisesToFinishes(Bounds):
    def chosen(self, shard, changes):
        return [change for change in changes if change.revision <= self.last(shard)]


@pytest.mark.parametrize("kind", [RaisesOnce, RaisesNothing, OverlooksDumps, RaisesToFinishes])
def test_planted_bugs_are_found(kind):
    with pytest.raises(AssertionError):
        for seed in range(400):
            check_rule(kind, seed)


class Story:
    """Two tables, and transactions that write one key in each; `orders` is the home."""

    def __init__(self, folder):
        self.orders, self.stock = MadeTable("orders", "t10001"), MadeTable("stock", "t10002")
        self.archive = MadeArchive(folder / "archive", [self.orders, self.stock])
        self.archive.end_round(T0 - 1)
        self.archive.save(T0, T0 + 1)
        self._numbers = count()

    def decide(self, now_ms, key):
        """Returns a function that finishes the transaction at a time."""
        places = []
        for table in (self.orders, self.stock):
            index = table_key_hash(table.table_id, key) % len(table.rows)
            places.append(
                (index, vote_of(ShardKey(table.table_id, index, len(table.rows)), table.revisions[index] + 1))
            )
        self.stock.revisions[places[1][0]] += 1
        attempt = {"id": b"%d" % next(self._numbers)}
        decision = Decision(attempt=attempt, home=places[0][1], votes=[places[1][1]], time_ms=now_ms)

        def write(table, index, time_ms):
            table.put(time_ms, key, b"1")
            table.waiting[index][-1].decision = decision.SerializeToString()

        write(self.orders, places[0][0], now_ms)
        return lambda time_ms: write(self.stock, places[1][0], time_ms)

    def keys(self, until_ms, *tables, **options):
        found, self.remarks = restored(self.archive, until_ms and T0 + until_ms, *tables, **options)
        return [b"".join(sorted(rows)) for rows in found.values()]


@pytest.mark.parametrize("finish_ms", [20_200, 55_000])
@pytest.mark.parametrize("splits", [False, True])
def test_a_later_finish_is_added_with_what_precedes_its_vote(tmp_path, splits, finish_ms):
    story = Story(tmp_path)
    story.stock.put(T0 + 20_100, b"a", b"1")  # the clock of this table is ahead
    if splits:
        story.stock.split_and_follow(2)
    finish = story.decide(T0 + 20_000, b"t")
    story.stock.put(T0 + 20_150, b"z", b"1")
    story.archive.end_round(T0 + 20_160)
    finish(T0 + finish_ms)
    story.archive.end_round(T0 + 60_000)
    assert story.keys(20_000) == [b"", b""]
    assert story.keys(20_001) == [b"t", b"at"]
    assert "are included, so that transactions across shards are whole" in story.remarks
    assert story.keys(20_001, story.stock) == [b""]


def test_a_transaction_in_one_dump_is_completed(tmp_path):
    story = Story(tmp_path)
    finish = story.decide(T0 + 20_000, b"t")
    story.archive.save(T0 + 20_001, T0 + 20_600)
    finish(T0 + 20_500)
    story.archive.end_round(T0 + 22_000)
    assert story.keys(20_100) == [b"t", b"t"]


def test_a_part_that_may_be_open_in_a_dump_needs_the_changes_until_the_backup_ended(tmp_path):
    story = Story(tmp_path)
    story.orders.put(T0 + 30_000, b"a", b"1")
    story.archive.end_round(T0 + 30_001)
    finish = story.decide(T0 + 31_000, b"t")
    story.stock.put(T0 + 31_001, b"b", b"1")
    story.archive.save(T0 + 31_002, T0 + 33_000, [story.stock])
    story.archive.end_round(T0 + 32_000)
    with pytest.raises(NotYet):
        story.keys(31_500, waits=True)
    with pytest.raises(PreconditionFailed, match="may lack these parts"):
        story.keys(31_500)
    finish(T0 + 32_500)
    story.archive.end_round(T0 + 34_000)
    assert story.keys(31_500) == [b"at", b"bt"]


def test_a_missing_finish_moves_the_time_back_or_is_refused(tmp_path):
    story = Story(tmp_path)
    story.decide(T0 + 19_000, b"s")(T0 + 19_001)
    story.decide(T0 + 20_000, b"t")
    story.archive.end_round(T0 + 21_000)
    for until_ms in (None, 20_500):
        assert story.keys(until_ms) == [b"s", b"s"]
        assert "the archive ends within a transaction across shards" in story.remarks
    story.archive.end_round(T0 + 40_000)
    with pytest.raises(PreconditionFailed, match="parts of transactions across shards: t10002-0 at"):
        story.keys(39_000)
    assert story.keys(39_000, partial=True) == [b"st", b"s"]
    assert "PARTIAL: the archive may lack these parts" in story.remarks
    assert story.keys(39_000, story.orders) == [b"st"]
