"""The state machine of a shard with one index, and every way to write to it."""

import json
from contextlib import closing
from typing import NamedTuple

from flotta_consensus.api import Members
from flotta_embedded.testing import SimEngine
from flotta_native import NodeScan
from flotta_proto.flotta import cross_shard_pb2 as cross
from flotta_proto.flotta.calls_pb2 import CallRound
from flotta_proto.flotta.storage_pb2 import LINEARIZABLE, SCAN_EXTENDED, Operation, ScanPart
from flotta_proto.flotta.txn_pb2 import Txn
from flotta_replica.machine import Machine
from flotta_runtime import saved_rows
from flotta_storage.backups.restored_rows import load_payload
from flotta_storage.calls.calls_command import calls_payload, done_of, round_name
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.index_catalog import IndexSpec
from flotta_storage.cross_shard.home_commands import decide_payloads
from flotta_storage.cross_shard.part_commands import finish_payload, prepare_payloads
from flotta_storage.deletion.clear_command import clear_payload
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.indexes.build_commands import build_payload, define_payload
from flotta_storage.replicas.read_gate import open_view
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.scans.chunks import Chunk

from tests.harness.storage.log_entries import txn_payload, write_payload
from tests.unit.storage.split_children import REGISTRY, T0, VOTERS, entry

PLAIN = IndexSpec(ord("#"), "name", False, (("a", 1, b""),))


def document(field):
    return json.dumps({"a": field}).encode()


def txn_of(ttl_ms=0, **rows):
    return Txn(success=[{"put": {"key": k.encode(), "value": document(v), "ttl_ms": ttl_ms}} for k, v in rows.items()])


def chunk_of(kind, scan, views, reader=None):
    first, *others = (view.state.shard_id for view in views)
    request = Operation(kind=kind, scan=scan, shard_id=first, more_shard_ids=others, more_epochs=[0] * len(others))
    return (reader or Chunk)(NodeScan.of(request.SerializeToString()), views, LINEARIZABLE)


def install_snapshot(shard, source):
    sink = shard.machine.restore()
    with closing(source.machine.snapshot()) as snapshot:
        for piece in snapshot.chunks(1 << 20):
            sink.write(piece)
    sink.commit(source.machine.applied_index(), source.machine.applied_term(), source.machine.members())
    shard.log = list(source.log)


class QueryResult(NamedTuple):
    part: ScanPart
    locked: set[bytes]
    is_overdue: bool


class Shard:
    def __init__(self, spec=None, engine=None, index=0, count=1):
        self.engine, self.log, self.now_ms = engine or SimEngine(1), [], T0
        rows = new_shard_rows(f"shard-{index}", "default", index, count, has_timed_ids=True)
        self.machine = Machine.create(self.engine, f"group-{10 + index}", REGISTRY, members=Members(VOTERS), rows=rows)
        self.replica = Replica(f"shard-{index}", 10, VOTERS[0], self.machine)
        if spec:
            self.do(define_payload(1, [spec]))
            self.build()

    def do(self, *payloads):
        entries = [entry(index, payload) for index, payload in enumerate(payloads, 2 + len(self.log))]
        self.log += payloads
        return self.machine.apply_many(entries)[-1]

    @property
    def index(self):
        return self.replica.indexes().indexes[0]

    def build(self, rows_max=2):
        while self.do(build_payload(0, PLAIN.id, rows_max)):
            pass
        return self.index.phase

    def put(self, key, field, ttl_ms=0, request_id=""):
        return self.do(
            write_payload(self.now_ms, key.encode(), document(field), False, 1, ttl_ms, 0, False, request_id)
        )

    def txn(self, request_id="", **rows):
        return self.do(txn_payload(self.now_ms, 1, b"k", request_id, txn_of(**rows).SerializeToString()))

    def call(self, key, field, request_id="", is_single=True):
        name = round_name(1, len(self.log), is_single=is_single)
        done = [done_of(b"k", request_id, b"", b"")] if request_id else []
        calls = CallRound(epoch=1, put=[key.encode()], values=[document(field)], name=name, done=done)
        return self.do(calls_payload(self.now_ms, calls))

    def prepare(self, **rows):
        asked = cross.Prepare(attempt={"id": b"%016d" % (len(self.log) + 2)}, group=10, epoch=1, txn=txn_of(**rows))
        return self.do(prepare_payloads[2](self.now_ms, asked.SerializeToString()))

    def finish(self, vote, commits=True):
        asked = cross.Finish(attempt_id=b"%016d" % vote.revision, decision={"votes": [vote] * commits})
        self.do(finish_payload(self.now_ms, asked.SerializeToString()))

    def decide(self, request_id, **rows):
        asked = cross.Decide(attempt={"id": bytes(16)}, key=b"k", epoch=1, txn=txn_of(**rows), fingerprint=bytes(16))
        asked.request_id = request_id.encode()
        return self.do(decide_payloads[2](self.now_ms, asked.SerializeToString()))

    def load(self, **fields):
        times = {"version": 1, "create_ms": 1, "update_ms": 1, "expire_ms": 0}
        rows = [saved_rows.SavedRow(key=key.encode(), value=document(field), **times) for key, field in fields.items()]
        self.do(load_payload(self.now_ms, b"".join(map(saved_rows.encode_row, rows))))

    def query(self, wall_ms=0, **fields):
        """One chunk of the index, as if group time were `now_ms`."""
        scan = {"index_id": self.index.spec.id, "rows_max": 1_000, "bytes_max": 1 << 20} | fields
        view = open_view(self.replica, 0, lambda _: wall_ms)
        view.group_ms = self.now_ms
        chunk = chunk_of(SCAN_EXTENDED, scan, [view])
        while not chunk.reader.ended:
            chunk.step()
        blocker = chunk.blocker()
        part = ScanPart.FromString(chunk.reader.serialised())
        chunk.close()
        return QueryResult(part, set(blocker[1].reads if blocker else ()), chunk.overdue_view() is not None)

    def churn(self, random, steps):
        """Write in all ways, and yield after each step."""
        votes = []
        for _ in range(steps):
            self.now_ms += random.randrange(5)
            rows = {f"k{random.randrange(12)}": random.choice([*"abcdefghijklmn", None, 7]) for _ in range(3)}
            (key, field), ttl_ms, request_id = rows.popitem(), random.choice((0, 20)), f"id{len(self.log)}"
            match random.randrange(16):
                case 0:
                    self.txn(request_id, ttl_ms=ttl_ms, **rows)
                case 1:
                    self.call(key, field)
                case 2:
                    verdict = self.prepare(ttl_ms=ttl_ms, **rows)
                    votes += [verdict.vote] if isinstance(verdict, cross.Verdict) and verdict.vote.revision else []
                case 3 | 4 if votes:
                    self.finish(votes.pop(0), random.random() < 0.8)
                case 5:
                    self.decide(request_id, **rows)
                case 6:
                    self.do(expire_payload(self.now_ms, 1), build_payload(0, PLAIN.id, 1))
                case 7:
                    self.do(clear_payload(self.now_ms, 1, key.encode(), key.encode() + b"9"))
                case _:
                    self.put(key, field, ttl_ms, request_id)
            yield
        for vote in votes:
            self.finish(vote)
