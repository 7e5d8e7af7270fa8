"""Generated scans, queries and counts give the same from the native reader, from a model in Python and from SQLite. The
native reader runs both in a chunk of Python, and as a direct read.

The shards are on RocksDB, have expired rows, open parts and copies of each other's keys, as during a split or merge.
They are written between the steps of each read. `make indexes-test` runs more seeds.
"""

import os
import sqlite3
from collections import Counter
from contextlib import closing
from random import Random
from types import SimpleNamespace

import pytest
from flotta_cluster.hashing import shard_index
from flotta_cluster.indexes.values import encode_part
from flotta_proto.flotta import cross_shard_pb2 as cross
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.kvdb.gateway_pb2 import KeyValue
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_replica.engine.small_engine import SmallEngine
from flotta_storage.core.index_catalog import IndexSpec, SecondRules
from flotta_storage.core.rows import header_of, value_of
from flotta_storage.deletion.clear_command import clear_payload
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.replicas.read_gate import open_view
from flotta_storage.replicas.replica_table import ReplicaTable
from flotta_storage.requests.budget import Budget
from flotta_storage.scans import chunks
from flotta_storage.scans.scan_requests import ShardScanner
from flotta_storage.serving.fast_path_reads import FastPathReads

from tests.harness.storage import python_reader
from tests.harness.storage.log_entries import write_payload
from tests.unit.storage.indexed_shard import PLAIN, Shard, chunk_of, document

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("READERS_SEEDS", "2"))
READS = 700
TAGS = ("a", "ab", "b", "c", "d", "e")
KEYS = [f"k{number:02}" for number in range(60)]
SHARDS = 3
INDEX = IndexSpec(PLAIN.id, "tags", False, (("a.tags", 1, b""), ("a.n", 2, b"")), SecondRules(list_at=0))

ROWS = "SELECT key, key, value, left_ms, is_locked, is_pending FROM t WHERE key >= ?1 AND (?2 = '' OR key < ?2)"
ENTRIES = """SELECT DISTINCT {position}, t.key, t.value, left_ms, is_locked, is_pending
    FROM t, json_each(t.value, '$.a.tags') AS tag WHERE {where}"""


class Table:
    def __init__(self, engine, random):
        self.random = random
        self.shards = [Shard(INDEX, engine, index, SHARDS) for index in range(SHARDS)]
        self.open_parts = []  # each with its shard and its rows

    def draw_field(self):
        random = self.random
        return {
            "tags": random.sample(TAGS, random.randint(1, 3)),
            "n": random.randrange(9),
            "p": " " * random.randrange(90),
        }

    def write(self):
        random = self.random
        key = random.choice(KEYS)
        shard = self.shards[shard_index(key.encode(), SHARDS)]
        shard.now_ms += random.randrange(4)
        action = random.randrange(100)
        if action < 8:
            rows = {key: self.draw_field()}
            verdict = shard.prepare(**rows)
            if isinstance(verdict, cross.Verdict) and verdict.kind == cross.Verdict.PREPARED:
                self.open_parts.append((shard, verdict.vote, rows))
        elif action < 20 and self.open_parts:
            shard, vote, _ = self.open_parts.pop(0)
            shard.finish(vote, commits=random.random() < 0.8)
        elif action < 26:
            shard.do(expire_payload(shard.now_ms, 2))
        elif action < 34:
            shard.do(write_payload(shard.now_ms, key.encode(), b"", True, 1, 0, 0, False, ""))
        elif action == 34 and random.random() < 0.1:
            shard.do(clear_payload(shard.now_ms, 1, key.encode(), key.encode() + b"0"))
        elif action >= 85:
            random.choice(self.shards).put(key, self.draw_field(), ttl_ms=random.choice((0, 0, 15)))
        else:
            shard.put(key, self.draw_field(), ttl_ms=random.choice((0, 0, 0, 0, 15)))

    def copy_to_sqlite(self, views):
        """The stored and the pending rows. `left_ms`: until a row expires, by the group time of its shard."""
        db = sqlite3.connect(":memory:")
        db.create_function("part", 1, lambda value: encode_part("", value).decode())
        db.execute("CREATE TABLE t (key, value, left_ms, is_locked, is_pending)")
        for view in views:
            pending = {}
            for shard, _, rows in self.open_parts:
                pending |= rows if shard.replica is view.replica else {}
            for stored_key, row in view.rows.scan(b"d", b"e"):
                if not view.state.owns(stored_key[1:]):
                    continue
                key = stored_key[1:].decode()
                expire_ms = header_of(row).expire_ms
                left_ms = expire_ms - view.group_ms if expire_ms else None
                db.execute(
                    "INSERT INTO t VALUES (?, ?, ?, ?, 0)", (key, value_of(row).decode(), left_ms, key in pending)
                )
            for key, field in pending.items():
                db.execute("INSERT INTO t VALUES (?, ?, NULL, 1, 1)", (key, document(field).decode()))
        return closing(db)


class DirectReader(ShardScanner):
    """Direct reads of a table, whose lanes last from one read to the next. It is also their connection."""

    def __init__(self, table):
        replicas = ReplicaTable()
        for shard in table.shards:
            replicas.add(shard.replica)
        stamps = SimpleNamespace(of=lambda replica: replica.machine.group_time_ms() + self._ahead_ms)
        shards = SimpleNamespace(replicas=replicas, budget=Budget(9, 1 << 20), stamps=stamps, groups=None)
        super().__init__(shards, None)
        self._reads = FastPathReads(shards)
        self._reads.attach(self)

    def begin(self, kind, scan, views, ahead_ms):
        """Sets `part` if the scan ends in its first step, and `unfinished` if it needs more."""
        self._ahead_ms = ahead_ms
        self.part = None
        self.unfinished = []
        first, *others = (view.state.shard_id for view in views)
        request = pb.Operation(
            kind=kind, scan=scan, shard_id=first, epoch=1, more_shard_ids=others, more_epochs=[1] * len(others)
        )
        frame = pb.OperationFrame(operations=[request], barriers=[{"group_id": views[0].replica.group, "index": 1}])
        self._reads.take(frame.SerializeToString(), self)

    def adopt(self, operation, chunk, connection):
        chunk.freeze()
        for view in chunk.views:
            view.wall_ms()  # the writes between steps move this clock
        self.unfinished = [chunk]
        return True

    def answer_frames(self, frames, requests):
        (reply,) = pb.ReplyFrame.FromString(b"".join(frames)).replies
        self.part = pb.ScanPart.FromString(reply.value)


def draw_scan(random):
    """A scan, and the statement and parameters that select its rows."""
    scan = pb.ScanRange(reverse=random.random() < 0.5, rows_max=random.choice((1, 3, 17, 1_000)))
    scan.bytes_max = random.choice((150, 900, 1 << 20, 1 << 20))
    scan.count_only = random.random() < 0.3
    scan.keys_only = not scan.count_only and random.random() < 0.4
    scan.positions_only = scan.keys_only and random.random() < 0.5
    order = " ORDER BY 1" + " DESC" * scan.reverse
    shape = random.choice(("keys", "range", "heads"))
    if shape == "keys":
        bounds = [random.choice(("", random.choice(KEYS))) for _ in range(2)]
        scan.start, scan.end = (bound.encode() for bound in bounds)
        return scan, ROWS + order, bounds
    scan.index_id = INDEX.id
    if shape == "range":
        low, high = sorted(random.sample(TAGS, 2))
        scan.start = encode_part("", low)
        scan.end = encode_part("", high)
        position = "part(tag.value) || part(t.value ->> '$.a.n') || t.key"
        return scan, ENTRIES.format(position=position, where="tag.value >= ? AND tag.value < ?") + order, [low, high]
    tags = sorted(random.sample([*TAGS, "aa", "z"], random.randint(1, 6)))
    low = random.choice((0, random.randrange(9)))
    high = random.choice((9, random.randrange(9)))
    scan.heads.extend(encode_part("", tag) for tag in tags)
    scan.start = encode_part("", low) if low else b""
    scan.end = encode_part("", high) if high < 9 else b""
    where = f"tag.value IN ({', '.join('?' * len(tags))}) AND t.value ->> '$.a.n' BETWEEN ? AND ? - 1"
    return scan, ENTRIES.format(position="part(t.value ->> '$.a.n') || t.key", where=where) + order, [*tags, low, high]


def read_to_end(table, opened):
    """Each chunk's overdue shard, blocker and part. Chunks that share a view take turns."""
    while unfinished := [chunk for chunk in opened if not chunk.reader.ended]:
        for chunk in unfinished:
            chunk.step()
            if table.random.random() < 0.02 and len(opened) == 1:
                chunk.reader.stop()
        for chunk in opened:
            chunk.freeze()
        table.write()
    results = []
    for chunk in opened:
        is_overdue = chunk.overdue_view() is not None
        blocker = None if is_overdue else chunk.blocker()
        part = None if is_overdue else pb.ScanPart.FromString(chunk.reader.serialised())
        results.append((is_overdue, blocker and blocker[1], part))
        chunk.close()
    return results


def is_complete(result):
    is_overdue, locked, _ = result
    return not is_overdue and locked is None


def check(scan, selected, ahead_ms, result, *, is_merged):
    """Returns what the result shows."""
    is_overdue, locked, part = result
    stored = [row for row in selected if not row[5]]
    overdue = [row for row in stored if row[3] is not None and 0 < row[3] <= ahead_ms]
    if is_overdue:
        assert overdue
        return "overdue"
    rest = part.rest.decode()
    if is_merged and scan.count_only and rest:
        live_count = sum(row[3] is None or row[3] > 0 for row in stored)
        assert part.count <= min(live_count, scan.rows_max)
        return "incomplete"
    covered = [row for row in selected if not rest or (row[0] >= rest if scan.reverse else row[0] < rest)]
    assert not [row for row in covered if row in overdue]
    assert (locked is not None) == any(row[4] for row in covered)
    live = [row for row in covered if not row[5] and (row[3] is None or row[3] > 0)]
    assert part.count == len(live) <= scan.rows_max
    assert [key.decode() for key in part.keys] == ([] if scan.count_only else [row[0] for row in live])
    entries = [(entry.key.decode(), entry.value.decode()) for entry in map(KeyValue.FromString, part.entries)]
    has_entries = not scan.count_only and not scan.positions_only
    assert entries == [(row[1], "" if scan.keys_only else row[2]) for row in live if has_entries]
    return "locked" if locked is not None else f"read, with {'a' if rest else 'no'} rest"


@pytest.mark.parametrize("seed", range(SEEDS))
def test_both_readers_agree_with_sqlite(tmp_path, monkeypatch, seed):
    random = Random(seed)
    seen = Counter()
    seen_directly = Counter()
    with closing(RocksEngine(tmp_path / "db")) as engine:
        table = Table(SmallEngine(engine) if seed % 2 else engine, random)
        direct = DirectReader(table)
        for _ in range(READS):
            table.write()
            for module in (chunks, python_reader):
                monkeypatch.setattr(module, "STEP_ROWS", random.choice((1, 5, 128)))
            monkeypatch.setattr(chunks, "STEP_KEYS", random.choice((1, 30, 2_048)))
            monkeypatch.setattr(chunks, "BLOCK_KEYS", random.choice((1, 4, 256)))
            monkeypatch.setattr(chunks, "STEP_BYTES", random.choice((200, 1 << 18)))
            monkeypatch.setattr(chunks, "SPECIAL_KEYS_MAX", random.choice((2, 100, 100)))
            monkeypatch.setattr("flotta_replica.engine.rocks_views.SLOW_STEP_NS", random.choice((0, 10**9)))
            scan, statement, parameters = draw_scan(random)
            ahead_ms = random.choice((0, 0, 3))
            is_merged = random.random() < 0.4
            shards = random.sample(table.shards, random.randint(1, SHARDS) if is_merged else 1)
            stamp_ms = (lambda replica: replica.machine.group_time_ms() + 3) if ahead_ms else None
            views = [open_view(shard.replica, 1, stamp_ms) for shard in shards]
            for view in views:
                view.wall_ms()  # the writes between steps move this clock
            with table.copy_to_sqlite(views) as db:
                selected = db.execute(statement, parameters).fetchall()
            is_snapshot = random.random() < 0.3
            if is_snapshot:
                views = [view.with_rows(view.replica.machine.freeze()) for view in views]
            kind = pb.SCAN_SHARDS_EXTENDED if is_merged else pb.SCAN_EXTENDED
            opened = [chunk_of(kind, scan, views)]
            if not is_merged:
                opened.append(chunk_of(kind, scan, views, python_reader.PythonChunk))
            direct.begin(kind, scan, views, ahead_ms)
            native, *others = read_to_end(table, opened + direct.unfinished)
            if direct.part is not None:
                others.append((False, None, direct.part))
            elif not direct.unfinished:
                assert not is_complete(native) or is_merged, "only a lock or an overdue row leaves a scan"
            for result in others:
                assert result == native or is_merged, scan
                check(scan, selected, ahead_ms, result, is_merged=is_merged)
            if direct.part is not None or direct.unfinished:
                seen_directly[scan.count_only, bool(direct.unfinished)] += 1
            seen[check(scan, selected, ahead_ms, native, is_merged=is_merged)] += 1
            for view in views if is_snapshot else ():
                view.rows.close()
    assert len(seen) == 5, seen
    assert len(seen_directly) == 4, seen_directly
