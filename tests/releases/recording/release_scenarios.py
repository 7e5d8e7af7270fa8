"""Scenarios for recorded shards. Together they call every command, and leave rows that only later entries remove.

Each spans over an hour of group time, including pauses longer than a request id is remembered. Expired rows are then
removed by sweeps of all sizes, or two per write, or not at all while a split is open.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Any

from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_native import RequestRules
from flotta_proto.flotta import cross_shard_pb2 as cross
from flotta_proto.flotta.calls_pb2 import CallRound
from flotta_proto.flotta.mirror_pb2 import Progress, RequestIds, Witness
from flotta_proto.flotta.mirror_pb2 import Step as MirrorStep
from flotta_proto.flotta.storage_pb2 import ShardSplit
from flotta_proto.flotta.take_entry_pb2 import MarkerMove, TakeEntry
from flotta_proto.flotta.txn_pb2 import AddStep, Compare, DeleteStep, GetStep, PutStep, Step, TouchStep, Txn
from flotta_proto.flotta.watch_pb2 import Range
from flotta_proto.flotta.watch_pb2 import Row as Change
from flotta_replica.codec import decode_value, encode_value
from flotta_storage.core.rows import header_of

from tests.releases.recording import release_wire as wire
from tests.releases.recording.release_log import RecordedLog
from tests.releases.recording.release_replica import Row, Start, plain
from tests.releases.recording.release_shards import Clients, Clock, Shard, busy, late_retries, next_page, start_of

VOTERS = (4_294_967_297, 8_589_934_593, 12_884_901_889)
Recorded = Iterator[tuple[str, RecordedLog]]


def one_shard(random: Random, folder: Path) -> Recorded:
    """Writes of every kind, loads of old rows, an unsafe recovery, and long silences."""
    clock = Clock()
    shard = Shard(random, clock, start_of(0, 1, VOTERS, 50_000), folder / "one")
    clients = Clients(random, 160)
    busy(shard, clients, 500, 700)
    busy(shard, clients, 700, 1_500)
    clock.minutes(17)
    busy(shard, clients, 150, 20, swept=0)  # each write that is remembered removes two that are forgotten
    _load(shard, clients)
    _transact(shard, clients, 60)
    _call(shard, clients, 40)
    shard.do(wire.expire(shard.stamp(), 20))
    busy(shard, clients, 400, 20_000, swept=0.25, tick_ms=20_000)
    clock.minutes(1)
    for number in range(90):
        foreign = wire.Write(clients.key(shard), b"once", request_id=b"once-%d" % number)
        shard.do(wire.write(shard.stamp(), foreign))
    clock.minutes(11)
    late_retries(shard, 25)
    shard.do(shard.elect(), shard.change_members(), wire.raise_revisions(1 << 32))
    shard.do(wire.recovery(shard.record.epoch + 2))
    clock.minutes(75)
    for rows_max in (0, 1, 3, 50, 0, wire.ROWS_MAX, wire.ROWS_MAX):
        shard.do(wire.expire(shard.stamp(), rows_max), clients.write(shard))
        _load(shard, clients)
    _clear(shard, clients)
    busy(shard, clients, 200, 30_000)
    _across_shards(shard, clients, range(12), 1)
    _across_shards(shard, clients, range(12, 24), 2)
    yield "one-shard", shard.finish()


def _transact(shard: Shard, clients: Clients, count: int) -> None:
    """Every compare and step, on rows that are there and on others; some come twice."""
    random = shard.random
    for number in range(count):
        keys = [clients.key(shard) for _ in range(3)]
        compares = [
            Compare(key=keys[0], target=random.randrange(3), relation=random.randrange(2), value=b"w", version=number),
            Compare(key=keys[1], range_end=b"", target=Compare.ROWS, relation=Compare.NOT_EQUAL, value=bytes(16)),
        ]
        steps = [
            Step(put=PutStep(key=keys[1], value=b"%d" % number, ttl_ms=random.choice((0, 900)), previous=True)),
            Step(add=AddStep(key=b"count", number=random.randrange(-9, 9))),
            Step(touch=TouchStep(key=keys[2], ttl_ms=random.choice((0, 60_000)))),
            Step(delete=DeleteStep(key=keys[2])),
            Step(get=GetStep(key=keys[0], range_end=b"", limit=5)),
        ]
        random.shuffle(steps)
        if random.random() < 0.1:
            steps.append(Step(delete=DeleteStep(key=keys[0], range_end=keys[0] + b"\xff", previous=True)))
        txn = Txn(compares=random.sample(compares, random.randrange(3)), success=steps[:3], failure=steps[2:])
        request_id = random.choice((b"", b"txn-%d" % (number // 2)))
        shard.do(wire.txn(shard.stamp(), shard.record.epoch, keys[0], request_id, txn.SerializeToString()))


def _call(shard: Shard, clients: Clients, count: int) -> None:
    """What functions did that read rows as they are, or were; some come twice."""
    random = shard.random
    for number in range(count):
        stamp_ms = shard.stamp()
        read, gone = (clients.key(shard) for _ in range(2))
        version = wire.living_version(shard.replica.get(wire.DATA + read), stamp_ms)
        entry = CallRound(
            epoch=shard.record.epoch,
            read=[read],
            versions=[version if random.random() < 0.9 else version + 1],
            put=[read],
            values=[b"%d" % number],
            deleted=[gone] if gone != read else [],
        )
        if random.random() < 0.2:
            entry.ranges.add(key=b"~", digest=digest_of_rows([]))
        for request in {number // 2, number // 3} if random.random() < 0.5 else ():
            entry.done.add(key=b"k", request_id=b"call-%d" % request, fingerprint=bytes(16), answer=b"told")
        shard.do(wire.calls(stamp_ms, entry.SerializeToString()))


def _across_shards(shard: Shard, clients: Clients, numbers: range, version: int) -> None:
    """The shard prepares and decides, while writes and sweeps meet its locks. Some parts and decisions stay open."""
    random, epoch = shard.random, shard.record.epoch

    def do(name: str, message: Any, version: int = 1) -> None:
        shard.do(wire.command(name, shard.stamp(), message.SerializeToString(), version), clients.write(shard))

    for number in numbers:
        shard.do(wire.write(shard.stamp(), wire.Write(lease := b"lease-%d" % (number // 3), b"", ttl_ms=90)))
        attempt = cross.Attempt(id=b"%016d" % number, home_group=7, fence=int(number in (8, 9)) + 2 * (number > 9))
        put = PutStep(key=clients.key(shard), value=b"across", ttl_ms=random.choice((0, 50)))
        txn = Txn(compares=[Compare(key=b"absent", target=Compare.VERSION)], success=[Step(put=put)])
        txn.compares.add(key=lease, target=Compare.VERSION, relation=Compare.NOT_EQUAL, version=1)
        if number % 2:
            votes, request_id = [cross.Vote(group=8, revision=5, has_rows=True)], b"flotta:%d:x" % shard.clock.now_ms
            decide = cross.Decide(attempt=attempt, key=put.key, epoch=epoch, txn=txn, votes=votes)
            decide.request_id, decide.fingerprint = request_id, bytes(16)
            if number in (19, 21):
                decide.key, decide.is_keyed, decide.answer = b"order", True, b"%d" % number
            do("kv.decide", decide, version)
            do("kv.fence", cross.Fence(attempts=[attempt] * (number < 10), forget=[b"%016d" % (number - 4)]))
            continue
        prepare = cross.Prepare(attempt=attempt, group=7, epoch=epoch, txn=txn).SerializeToString()
        verdict = shard.do(wire.command("kv.prepare", shard.stamp(), prepare, version))[0]
        vote = cross.Verdict.FromString(plain(verdict)).vote
        shard.do(wire.write(shard.stamp(), wire.Write(put.key, b"locked")), wire.expire(shard.stamp() + 100, 50))
        if number % 12 < 10:
            do("kv.finish", cross.Finish(attempt_id=attempt.id, decision=cross.Decision(votes=[vote] * (number % 4))))


def _clear(shard: Shard, clients: Clients) -> None:
    """Ranges of few rows and of many, also in the wrong epoch. The index of expiries is left, and swept with care."""
    bulk = [wire.Write(b"bulk-%04d" % number, b"b", ttl_ms=60_000 * (number % 3)) for number in range(1_100)]
    for start in range(0, len(bulk), 100):
        shard.do(*(wire.write(shard.stamp(), write) for write in bulk[start : start + 100]))
    epoch = shard.record.epoch
    for start, end in ((b"bulk-01", b"bulk-0105"), (b"bulk-", b"bulk."), (b"key-15", b"key-14"), (b"~", b"")):
        shard.do(wire.clear(shard.stamp(), epoch + 1, start, end), clients.write(shard))
        shard.do(wire.clear(shard.stamp(), epoch, start, end), clients.write(shard))
    shard.do(*(wire.write(shard.stamp(), write._replace(ttl_ms=0)) for write in bulk[::50]))
    for minutes, rows_max in ((1, 7), (0, wire.ROWS_MAX), (1, wire.ROWS_MAX)):
        shard.clock.minutes(minutes)
        shard.do(wire.expire(shard.stamp(), rows_max, version=2), clients.write(shard))


def _load(shard: Shard, clients: Clients) -> None:
    """Rows of a backup, some long expired: the times they stand under are before all that was swept."""
    random, now_ms = shard.random, shard.clock.now_ms
    rows = []
    for number in range(random.randrange(1, 12)):
        made_ms = now_ms - random.randrange(10_000_000)
        expire_ms = random.choice((0, made_ms + 1, made_ms + 60_000, now_ms + 300_000))
        key = clients.key(shard) if random.random() < 0.1 else b"saved-%d" % random.randrange(400)
        rows.append(wire.Saved(key, b"s%d" % number, random.randrange(1, 40_000), made_ms, made_ms, expire_ms))
    shard.do(wire.load(shard.stamp(), rows))
    if random.random() < 0.5:
        shard.do(wire.load(shard.stamp(), rows), wire.load(shard.stamp(), [rows[0]._replace(version=1 << 50)]))


def one_split(random: Random, folder: Path) -> Recorded:
    """A shard becomes three, and while its rows wait for the new shards nothing is swept; one child continues too."""
    clock = Clock()
    shard = Shard(random, clock, start_of(0, 1, VOTERS, 50_000), folder / "parent")
    clients = Clients(random, 400)
    busy(shard, clients, 600, 400)
    big = [wire.Write(b"big-%d" % number, b"%d" % number * 50_000) for number in range(30)]
    shard.do(*(wire.write(shard.stamp(), write) for write in big))
    children = [wire.Child("shard-1", 21, 1, 5), wire.Child("shard-2", 22, 2, 6)]
    for request in (children[:1], children, children):  # not into all its parts; as it must be; and once more
        order = wire.split(shard.stamp(), 3, shard.record.conf_index, shard.members[0], request)
        shard.do(clients.write(shard), order, clients.write(shard))
    child = Shard(random, clock, _child_start(shard, children[0]), folder / "child")
    for pause in (0, 14, 3):
        clock.minutes(pause)
        busy(shard, clients, 80, 500)
        _load(shard, clients)
        busy(child, clients, 120, 500)
    _prune(shard, clients, (1, 40, 150))
    busy(shard, clients, 250, 1_000, swept=0.01)
    clock.minutes(62)
    busy(child, clients, 150, 100, swept=0)
    for part in (shard, child):
        busy(part, clients, 250, 4_000)
    again = wire.split(shard.stamp(), 6, shard.record.conf_index, shard.members[0], [wire.Child("shard-3", 23, 3, 9)])
    shard.do(again)
    busy(shard, clients, 60, 300)
    _prune(shard, clients, (20,), version=2)  # among them rows that came where the first time rows had gone
    yield "parent", shard.finish()
    yield "child", child.finish()


def _prune(shard: Shard, clients: Clients, rows_max: Sequence[int], version: int = 1) -> None:
    """Until nothing is left of what the shard does not own."""
    done = False
    while not done:
        prune = wire.prune(shard.stamp(), shard.random.choice(rows_max), version)
        (_, done), *_ = shard.do(prune, clients.write(shard))
        busy(shard, clients, 5, 200)


def _child_start(parent: Shard, child: wire.Child) -> Start:
    """The rows of the child's keys, as the entry that split its parent found them: they have not changed since."""
    found = parent.replica.get(wire.OPEN_SPLIT)
    if found is None:
        raise ValueError("the shard has not split")
    _, shard_count, revision, group_time_ms, *_ = decode_value(found)
    rows: list[Row] = [(wire.SHARD, wire.first_record(child.shard_id, child.shard_index, shard_count))]
    for key, row in parent.replica.rows():
        if key.startswith((wire.DATA, wire.ONCE)) and wire.owner(wire.user_key(key), shard_count) == child.shard_index:
            beside = wire.index_row(key, row)
            rows += [(key, row)] if beside is None else [(key, row), (beside, b"")]
    voters = tuple(voter & ~0xFFFF_FFFF | child.sequence for voter in VOTERS)
    return Start(voters, revision, group_time_ms, sorted(rows))


def merge(random: Random, folder: Path) -> Recorded:
    """Three shards merge into the first: once that is cancelled, the second time it comes to an end."""
    clock = Clock()
    target, *sources = shards = [
        Shard(random, clock, start_of(index, 3, VOTERS, base), folder / f"{index}")
        for index, base in enumerate((0, 9_000, 500))
    ]
    clients = Clients(random, 300)
    for shard in shards:
        busy(shard, clients, 250, 900)

    copies = _begin(target, sources, order=3)
    copies = _copy(target, sources, clients, 3, copies, pages=4)
    for shard in shards:
        busy(shard, clients, 60, 300)
    _long_history(sources[0], clients)
    _copy(target, sources, clients, 3, copies, pages=3)
    target.do(wire.of_order("kv.merge", target.stamp(), 3), wire.of_order("kv.let_go", target.stamp(), 3))
    clock.minutes(12)
    for source in sources:
        while not source.do(wire.command("kv.unfollow", source.stamp()), clients.write(source))[0]:
            busy(source, clients, 10, 100)
    _prune(target, clients, (60,))
    for shard in shards:
        busy(shard, clients, 100, 1_500)

    copies = _begin(target, sources, order=8)
    copies = _copy(target, sources, clients, 8, copies, pages=8)
    clock.minutes(11)
    for shard in shards:
        busy(shard, clients, 40, 500, swept=0)
    for source in sources:
        source.do(clients.write(source), wire.command("kv.seal", source.stamp()), clients.write(source))
    while not all(copied.phase == 3 for copied in copies):
        copies = _copy(target, sources, clients, 8, copies, pages=1, sealed=True)
    target.do(wire.of_order("kv.merge", target.stamp(), 8))
    behind = max(copied.revision for copied in copies) - target.replica.revision
    target.do(wire.raise_revisions(max(behind, 0) + 1), wire.of_order("kv.merge", target.stamp(), 8))
    busy(target, clients, 300, 800)
    clock.minutes(66)
    busy(target, clients, 150, 100, swept=0)
    busy(target, clients, 300, 5_000)
    yield "target", target.finish()
    yield "source", sources[0].finish()


def merged_terms(random: Random, folder: Path) -> Recorded:
    """Four shards of a mirror merge in two steps. Each stores witnesses, and the first also term logs, but not while it
    is too early, or a second time."""
    clock = Clock()
    target = Shard(random, clock, start_of(0, 4, VOTERS, 0), folder / "target")
    target.do(wire.mirror(0, 1, b""))
    _take(target, [], Progress(copy=2), Progress(copy=2, whole=True, revision=7, changed=6, changed_ms=9), [])
    clients = Clients(random, 60)
    for order, index, count in ((3, 2, 4), (8, 1, 2)):
        source = Shard(random, clock, start_of(index, count, VOTERS, 9_000 * order), folder / f"{index}")
        for shard in (target, source):
            busy(shard, clients, 40, 900)
        target.do(wire.term(target.replica.revision + 1, target.stamp()))
        copies = [wire.Source(f"shard-{index}", 30 + index, index)]
        source.do(wire.command("kv.follow", source.stamp()), wire.command("kv.seal", source.stamp()))
        target.do(wire.start_merge(target.stamp(), order, count // 2, copies), _merge_with_terms(target, order))
        while copies[0].phase != 3:
            copies = _copy(target, [source], clients, order, copies, pages=1, sealed=True)
        target.do(_merge_with_terms(target, order), wire.raise_revisions(copies[0].revision))
        target.do(*(_merge_with_terms(target, number) for number in (order + 1, order, order)))
        source.finish()
    busy(target, clients, 40, 900)
    yield "merged-terms", target.finish()


def named_terms(random: Random, folder: Path) -> Recorded:
    """A shard is both a mirror with witnesses and a source with named terms. It takes over those of another shard,
    merges with it, and names more terms than it keeps while its own split is open."""
    clock = Clock()
    target = Shard(random, clock, start_of(0, 2, VOTERS, 0), folder / "target")
    source = Shard(random, clock, start_of(1, 2, VOTERS, 9_000), folder / "source")
    target.do(wire.mirror(0, 1, b""))
    at = Progress(copy=2, whole=True, revision=7)
    _take_with_witness(target, Progress(copy=2), at, Witness(term_id=5, revision=7, shard_count=2))
    _take_with_witness(target, at, at, None)
    for shard in (source, target):
        _name_terms(shard, 6)
    source.do(wire.command("kv.follow", source.stamp()), wire.command("kv.seal", source.stamp()), source.elect())
    copied = wire.Source("shard-1", 31, 1)
    target.do(wire.start_merge(target.stamp(), 3, 1, [copied]))
    terms = source.replica.get(wire.NAMED_TERMS)
    witnesses = [Witness(term_id=9, revision=4, shard_index=1, shard_count=2).SerializeToString()]
    while copied.phase != 3:
        after, rows = next_page(source, copied, 30, sealed=True)
        lineage = (terms, witnesses) if after.phase == 3 else None
        target.do(*[wire.copy(target.stamp(), 3, copied, after, rows, lineage)] * 2)
        copied = after
    source.finish()
    merge = wire.command("kv.merge", target.stamp(), encode_value([3, b"", []]), version=2)
    target.do(wire.raise_revisions(copied.revision), merge)
    _name_terms(target, 3)
    _take_with_witness(target, Progress(copy=2), at, None)
    _take_with_witness(target, at, at, Witness(term_id=11, revision=7, shard_count=1))
    record = target.record
    target.do(wire.split(target.stamp(), 2, record.conf_index, VOTERS, [wire.Child("shard-1", 40, 1, 9)]))
    _name_terms(target, 180)
    yield "named-terms", target.finish()


def _name_terms(shard: Shard, count: int) -> None:
    """Some terms get no name, and some get two."""
    for _ in range(count):
        names = [wire.name_term(shard.random.getrandbits(64) | 1) for _ in range(shard.random.choice((0, 1, 1, 1, 2)))]
        shard.do(shard.elect(), *names)


def _take_with_witness(shard: Shard, before: Progress, after: Progress, witness: Witness | None) -> None:
    step = MirrorStep(before=before, after=after, witness=witness).SerializeToString(deterministic=True)
    epoch = shard.record.epoch
    shard.do(*(wire.mirror(shard.stamp(), number, step, version=3) for number in (epoch + 1, epoch)))


def _merge_with_terms(target: Shard, order: int) -> bytes:
    """The shard stores the terms and the witnesses unread."""
    terms = target.random.randbytes(20) if order < 8 else b""
    witnesses = [target.random.randbytes(12) for _ in range(2)]
    return wire.command("kv.merge", target.stamp(), encode_value([order, terms, witnesses]), version=2)


def _begin(target: Shard, sources: list[Shard], order: int) -> list[wire.Source]:
    requests = [wire.Source(f"shard-{number}", 30 + number, number) for number in range(1, len(sources) + 1)]
    for source in sources:
        source.do(wire.command("kv.follow", source.stamp()))
    target.do(wire.start_merge(target.stamp(), order, 1, requests))
    return requests


def _copy(
    target: Shard,
    sources: list[Shard],
    clients: Clients,
    order: int,
    copies: list[wire.Source],
    *,
    pages: int,
    sealed: bool = False,
) -> list[wire.Source]:
    """Some pages of each source; now and then one comes twice. How far each copy is then."""
    reached = []
    for source, copied in zip(sources, copies, strict=True):
        for _ in range(pages):
            after, rows = next_page(source, copied, target.random.choice((5, 30, 200)), sealed=sealed)
            stamp_ms = max(target.stamp(), source.replica.group_time_ms)
            page = wire.copy(stamp_ms, order, copied, after, rows)
            target.do(*[page] * target.random.choice((1, 1, 1, 2)), clients.write(target))
            copied = after
            if not sealed:
                busy(source, clients, 3, 500)
        reached.append(copied)
    return reached


def _long_history(source: Shard, clients: Clients) -> None:
    """More than go with one `kv.unfollow`."""
    one = wire.write(0, wire.Write(clients.key(source), b"again"))
    for _ in range(wire.ROWS_MAX // 256 + 1):
        source.do(*[one] * 256)


def mirror(random: Random, folder: Path) -> Recorded:
    """A shard follows another one: its rows are copied, changed, and copied again, by steps that may be late. Then it
    imports request ids, is promoted, and becomes a source itself."""
    clock = Clock()
    shard = Shard(random, clock, start_of(0, 1, VOTERS, 50_000), folder / "mirror")
    shard.do(wire.mirror(0, 1, b""), wire.mirror(0, 1, b""))
    sent: list[bytes] = []
    for copy in range(1, 6):
        at = Progress(copy=copy)
        # Every other copy has one page, of so few rows that all old ones are deleted unread.
        for end in (b"row-0500", b"row-1300", b"") if copy % 2 else (b"",):
            page = [
                name
                for name in _ROWS[:: random.choice((1, 1, 7)) if copy % 2 else 7]
                if at.key <= name and (not end or name < end)
            ]
            after = Progress(copy=copy, whole=not end, key=end, revision=at.revision + random.randrange(90))
            _take(shard, sent, at, after, [_row(shard, name) for name in page], Range(start=at.key, end=end))
            at = after
            clock.minutes(random.choice((0, 0, 1, 6)))
            shard.do(wire.expire(shard.stamp(), random.choice((7, wire.ROWS_MAX)), version=2))
        for _ in range(40):
            after = Progress(copy=copy, whole=True, revision=at.revision + 1, changed=at.revision + 1, changed_ms=9)
            start = random.choice(_ROWS)
            cleared = Range(start=start, end=start[:-1] + b"~") if random.random() < 0.2 else None
            _take(shard, sent, at, after, [_row(shard, name) for name in random.sample(_ROWS, 3)], cleared)
            at = after
    _import_ids(shard)
    _import_ids(shard)
    _take(shard, sent, at, Progress(copy=5, whole=True, revision=at.revision, ended_ms=1), [])
    _import_ids(shard)
    shard.do(*(wire.term(shard.random.choice((1, 1 << 40)), shard.stamp()) for _ in range(300)))
    _take(shard, sent, Progress(copy=6), Progress(copy=6, whole=True), [])
    busy(shard, Clients(random, 100), 150, 3_000)
    epoch = shard.record.epoch
    shard.do(wire.reopen(epoch + 1, 7), wire.reopen(epoch, 5), wire.reopen(epoch, 7))
    _take(shard, sent, Progress(copy=7), Progress(copy=7, whole=True), [], Range())
    at, split = Progress(copy=7, whole=True), ShardSplit(revision=1, shard_count=2, child_revision=2)
    step = MirrorStep(before=at, after=at, num_shards=1, split=split).SerializeToString(deterministic=True)
    shard.do(wire.mirror(shard.stamp(), epoch, step), wire.mirror(shard.stamp(), epoch, step, version=2))
    yield "mirror", shard.finish()


_ROWS = [b"row-%04d" % number for number in range(1_600)]


def _import_ids(shard: Shard) -> None:
    page = RequestIds(time_ms=900_000, shard_count=1)
    for key in shard.random.sample(_ROWS[:40], 30):
        request_id = shard.random.choice((b"own", b"flotta:%d:x" % shard.stamp()))
        record = page.records.add(key=key, request_id=request_id, fingerprint=bytes(16), outcome=b"\x01" + bytes(16))
        record.recorded_ms = shard.random.randrange(300_000, 900_000)
    epoch, raw = shard.record.epoch, page.SerializeToString(deterministic=True)
    shard.do(wire.import_ids(shard.stamp(), epoch + 1, raw), wire.import_ids(shard.stamp(), epoch, raw))


def _take(
    shard: Shard,
    sent: list[bytes],
    before: Progress,
    after: Progress,
    rows: Sequence[Change],
    cleared: Range | None = None,
) -> None:
    step = MirrorStep(before=before, after=after, rows=rows, cleared=cleared).SerializeToString(deterministic=True)
    sent.append(step)
    epoch, late = shard.record.epoch, shard.random.choice(sent)
    shard.do(
        *(wire.mirror(shard.stamp(), number, one) for number, one in ((epoch + 1, step), (epoch, step), (epoch, late)))
    )


def _row(shard: Shard, name: bytes) -> Change:
    random, now_ms = shard.random, shard.clock.now_ms
    if random.random() < 0.1:
        return Change(key=name, deleted=True)
    return Change(
        key=name,
        value=b"%d" % random.randrange(3),
        version=random.randrange(1, 50_000),
        create_time_ms=now_ms - 5_000,
        update_time_ms=now_ms + random.choice((-5_000, 0, 5_000)),
        expire_time_ms=random.choice((0, 0, now_ms + 60_000, now_ms + 500_000)),
    )


def timed_ids(random: Random, folder: Path) -> Recorded:
    """A shard switches to request ids by time. Few and many of them expire, beside indexed ones. Then it is
    swept and sealed during a split."""
    clock = Clock()
    shard = Shard(random, clock, start_of(0, 1, VOTERS, 50_000), folder / "timed")
    clients = Clients(random, 100)
    for round_, minutes in enumerate((0, 0.2, 5, 5.5, 1, 11, 11)):
        busy(shard, clients, 60, 300)
        ids = [
            b"flotta:%d:%d" % (clock.now_ms - late_ms, late_ms)
            for late_ms in range(0, 14_000, 100 + 900 * (round_ % 2))
        ]
        puts = [wire.Write(b"timed", b"v", request_id=request_id) for request_id in ids]
        shard.do(*(wire.write(shard.stamp(), put) for put in puts))
        clock.minutes(minutes)
        shard.do(wire.expire(shard.stamp(), version=3), *(wire.write(shard.stamp(), put) for put in puts[::5]))
    children = [wire.Child("shard-1", 21, 1, 5)]
    busy(shard, clients, 60, 300)
    shard.do(wire.split(shard.stamp(), 2, shard.record.conf_index, shard.members[0], children))
    for minutes in (2, 12):
        busy(shard, clients, 60, 300)
        clock.minutes(minutes)
        shard.do(wire.expire(shard.stamp(), version=4))
    shard.do(wire.command("kv.seal", shard.stamp(), b"", 2), wire.prune(shard.stamp(), 20, 2))
    yield "timed-ids", shard.finish()


def secondary_indexes(random: Random, folder: Path) -> Recorded:
    """Indexes of every type are built under writes. Then a unique one replaces them, and is verified and enforced."""
    clock = Clock()
    shard = Shard(random, clock, start_of(0, 1, VOTERS, 50_000), folder / "indexes")
    clients = Clients(random, 12)
    fields = [b"null", b"true", b"-120", b"1.5e3", b"NaN", b"[", rb'"Zo\u00eb #{"', b'"2024-02-29"', b'"%032X"' % 255]
    fields += [b'"2027-01-01 00:30:00.1234567+01:00"', b'"%s"' % (b"x" * 510)]
    typed = [[kind, "typed", False, [["a.b", kind, b""], ["$updated", 6, b""]]] for kind in range(1, 8)]
    unique = [8, "unique", True, [["a.b", 1, b""], ["missing", 2, b"i:a0#"]]]
    for map_version, specs in enumerate((typed[:1], typed, [unique], [unique]), 1):
        catalog = [1, map_version, [[spec, 0, 0, b"", 0, b"", []] for spec in specs]]
        shard.do(wire.command("kv.index", 0, encode_value(catalog)))
        for number, field in enumerate(fields * 3):
            clock.now_ms += 100
            value, ttl_ms = b'{"a": {"b": %s}}' % field, random.choice((0, 0, 900))
            put = wire.Write(clients.key(shard), value, epoch=1, ttl_ms=ttl_ms, request_id=b"put-%d" % number)
            step = random.choice(specs)[0].to_bytes(8, "big") + (4).to_bytes(4, "big")
            shard.do(wire.write(shard.stamp(), put), wire.command("kv.build_index", 0, step))
        _transact(shard, clients, 3)
        _call(shard, clients, 3)
        _load(shard, clients)
        shard.do(wire.expire(shard.stamp(), version=2))
        if specs is typed:
            _across_shards(shard, clients, range(12), 2)
    yield "secondary-indexes", shard.finish()


def second_extraction(random: Random, folder: Path) -> Recorded:
    """Indexes of every type, also over lists, are built beside one of the first extraction. Then a strict and a unique
    one replace them, and are verified and enforced."""
    clock = Clock()
    shard = Shard(random, clock, start_of(0, 1, VOTERS, 50_000), folder / "second")
    clients = Clients(random, 12)
    fields = [
        b"null",
        b"true",
        b"-120",
        b"1.5e3",
        b"12.5",
        b'"-0.250"',
        b"NaN",
        b"[",
        rb'"Zo\u00eb #{"',
        b'"%032X"' % 255,
    ]
    fields += [b'"2024-02-29"', b'"2027-01-01 00:30+0100"', b'"2027-01-01T00:30:00,25"', b'"%s"' % (b"x" * 510)]
    fields += [b"[]", b'["a", "A", "a", 7, null]', b"[3, 3.0, -1]"]
    first = [20, "first", False, [["a.b", 2, b""]]]
    typed = [
        [kind, "typed", False, [["$updated", 6, b""], ["a.b", kind, b""]], [False, None, True]] for kind in range(1, 11)
    ]
    lists = [[10 + kind, "list", False, [["a.b", kind, b""], ["c", 2, b""]], [False, 0, True]] for kind in (1, 2)]
    strict = [21, "strict", False, [["a.b", 8, b""]], [True, None, True]]
    unique = [22, "unique", True, [["a.b", 10, b""]], [True, None, True]]
    for map_version, specs in enumerate(([first, *typed, *lists], [strict], [unique], [unique]), 1):
        catalog = [2, map_version, [[spec, 0, 0, b"", 0, b"", []] for spec in specs]]
        shard.do(wire.command("kv.index", 0, encode_value(catalog), version=2))
        for number, field in enumerate(fields * 3):
            clock.now_ms += 100
            key = b"!q{mail}b/1" if number % 10 == 9 else clients.key(shard)
            ttl_ms = random.choice((0, 0, 900))
            request_id = b"put-%d-%d" % (map_version, number)
            put = wire.Write(key, b'{"a": {"b": %s}}' % field, epoch=1, ttl_ms=ttl_ms, request_id=request_id)
            step = random.choice(specs)[0].to_bytes(8, "big") + (4).to_bytes(4, "big")
            shard.do(wire.write(shard.stamp(), put), wire.command("kv.build_index", 0, step))
        _transact(shard, clients, 3)
        _call(shard, clients, 3)
        _load(shard, clients)
        shard.do(wire.expire(shard.stamp(), version=2))
    yield "second-extraction", shard.finish()


def tightened_indexes(random: Random, folder: Path) -> Recorded:
    """Two indexes with invalid rows become strict: one that is ready, and one that is being filled."""
    shard = Shard(random, Clock(), start_of(0, 1, VOTERS, 50_000), folder / "tightened")
    clients = Clients(random, 12)
    for map_version, is_strict in enumerate((False, True), 1):
        specs = [[number, f"i{number}", False, [["a", 2, b""]], [is_strict, None, True]] for number in (1, 2)]
        catalog = [2, map_version, [[spec, 0, 0, b"", 0, b"", []] for spec in specs]]
        shard.do(wire.command("kv.index", 0, encode_value(catalog), version=3))
        for field in (b"1", b'"x"', b"null") * 20:
            put = wire.Write(clients.key(shard), b'{"a": %s}' % field, epoch=1)
            step = random.choice((1, 1 + is_strict)).to_bytes(8, "big") + (4).to_bytes(4, "big")
            shard.do(wire.write(shard.stamp(), put), wire.command("kv.build_index", 0, step))
        _transact(shard, clients, 3)
    yield "tightened-indexes", shard.finish()


def rules_and_restored_rows(random: Random, folder: Path) -> Recorded:
    """Rules arrive in any order, also while a split is open. Rows get creation times of the past and the future."""
    shard = Shard(random, Clock(), start_of(0, 1, VOTERS, 50_000), folder / "rules")
    clients = Clients(random, 12)
    for number in range(60):
        if number == 40:
            shard.do(wire.split(shard.stamp(), 2, shard.record.conf_index, VOTERS, [wire.Child("shard-1", 40, 1, 9)]))
        map_version = number + random.randrange(4)
        shard.do(wire.command("kv.rule", 0, map_version.to_bytes(8, "big") + bytes([random.randrange(8)])))
        key = clients.key(shard)
        times = {"ttl_ms": random.choice((0, 300)), "create_time_ms": random.choice((5, 1 << 60))}
        txn = Txn(success=[{"restore": {"key": key, "value": b"old", **times}}]).SerializeToString()
        restore = wire.txn(shard.stamp(), shard.record.epoch, key, b"restore-%d" % number, txn, version=3)
        shard.do(clients.write(shard), restore, restore)
    yield "rules-and-restored-rows", shard.finish()


def bounded_adds(random: Random, folder: Path) -> Recorded:
    """Transactions, decides and prepares add to counters that expire, up to their bounds."""
    clock = Clock()
    shard = Shard(random, clock, start_of(0, 1, VOTERS, 50_000), folder / "adds")

    def add() -> Txn:
        bounds = {"min": random.choice((None, 0)), "max": random.choice((None, 9))}
        amounts = {"number": random.randrange(-6, 7), "ttl_ms": random.choice((0, 300))}
        return Txn(success=[{"bounded_add": {"key": b"key-%d" % random.randrange(3), **amounts, **bounds}}])

    for number in range(60):
        clock.now_ms += 50
        prepared = cross.Attempt(id=b"p%015d" % number, home_group=7)
        prepare = cross.Prepare(attempt=prepared, group=7, epoch=1, txn=add()).SerializeToString()
        (result,) = shard.do(wire.command("kv.prepare", shard.stamp(), prepare, 5))
        votes = [result.vote] if isinstance(result, cross.Verdict) else []
        refusal = random.choice((b"", b"", b"\x12\x02no"))
        decide = cross.Decide(key=b"key-0", epoch=1, txn=add(), has_conflict=bool(refusal), refusal=refusal)
        decide.attempt.id = b"d%015d" % number
        shard.do(wire.command("kv.decide", shard.stamp(), decide.SerializeToString(), 5))
        finish = cross.Finish(attempt_id=prepared.id, decision=cross.Decision(votes=votes))
        shard.do(wire.command("kv.finish", shard.stamp(), finish.SerializeToString()))
        txn = wire.txn(shard.stamp(), 1, b"key-0", b"add-%d" % number, add().SerializeToString(), version=3)
        shard.do(txn, txn)
    yield "bounded-adds", shard.finish()


def expiry_times(random: Random, folder: Path) -> Recorded:
    """Puts and touches set expiry times, some of which have passed, or keep them. Each is retried later."""
    clock = Clock()
    shard = Shard(random, clock, start_of(0, 1, VOTERS, 50_000), folder / "expiries")
    retries: list[bytes] = []
    for number in range(60):
        clock.now_ms += 50
        key = b"key-%d" % random.randrange(3)
        until = {"key": key, "expire_at_ms": clock.now_ms - shard.behind_ms + random.choice((-1, 0, 40, 300))}
        step = random.choice(({"put_until": until}, {"touch_until": until}, {"bounded_add": until}))
        txn = wire.txn(shard.stamp(), 1, key, b"txn-%d" % number, Txn(success=[step]).SerializeToString(), version=3)
        options = (0, 0, False, True, *random.choice(((until["expire_at_ms"], False), (0, True))))
        put = RequestRules.write_entry(shard.stamp(), 1, key, f"put-{number}", b"1", False, options, 120)
        shard.do(txn, put, *retries)
        retries = [txn, put]
    yield "expiry-times", shard.finish()


def queues(random: Random, folder: Path) -> Recorded:
    """Takes meet changed markers, ended leases, locks and their own retries, and at last a merge."""
    clock = Clock()
    shard = Shard(random, clock, start_of(0, 1, VOTERS, 50_000), folder / "queues")

    def key(letter: bytes) -> bytes:
        return b"!q{mail}%b/%d" % (letter, random.randrange(3))

    def move(source: bytes, target: bytes, **fields: Any) -> MarkerMove:
        version = wire.living_version(shard.replica.get(b"d" + source), 0) + (random.random() < 0.1)
        return MarkerMove(job_id=source[-1:], source=source, version=version, target=target, marker=b"m", **fields)

    for number in range(60):
        clock.now_ms += 700_000 if number == 30 else 100
        rows = [(key(letter), random.choice((0, 0, 150))) for letter in (b"r", b"w", b"k")] + [(key(b"c"), 250)]
        shard.do(*(wire.write(shard.stamp(), wire.Write(name, name[-1:], ttl_ms=ttl_ms)) for name, ttl_ms in rows))
        if number % 5 == 0:
            finish = cross.Finish(attempt_id=b"%016d" % (number - 5))
            shard.do(wire.command("kv.finish", 0, finish.SerializeToString()))
        if number % 5 == 0 and number < 45:
            txn = Txn(success=[Step(delete=DeleteStep(key=key(random.choice((b"r", b"h", b"c", b"k", b"d")))))])
            prepare = cross.Prepare(attempt={"id": b"%016d" % number, "home_group": 7}, group=7, epoch=1, txn=txn)
            shard.do(wire.command("kv.prepare", 0, prepare.SerializeToString()))
        if name := {50: "kv.follow", 58: "kv.seal"}.get(number):
            shard.do(wire.command(name, 0))
        entry = TakeEntry(prefix=b"!q{mail}", upkeep=[move(key(b"h"), key(b"r"), must_be_absent=key(b"c"))])
        entry.upkeep.append(move(key(b"w"), key(b"r"), pointer=key(b"d"), sets_pointer=random.random() < 0.5))
        for request_id in random.sample((b"", b"again", b"flotta:1:x", b"flotta:%d:x" % clock.now_ms), 3):
            moves = [move(key(b"r"), key(b"h"), dedup_to_free=key(b"k")) for _ in range(2)]
            entry.grants.add(lease=key(b"c"), request_id=request_id, moves=moves)
        shard.do(*[wire.command("kv.take", shard.stamp(), entry.SerializeToString())] * random.choice((1, 2)))
    yield "queues", shard.finish()


def transaction_queries(random: Random, folder: Path) -> Recorded:
    """Prepares and decides compare ranges of an index, beside open parts, rows that expire, and a drop."""
    yield "transaction-queries", _book_rooms(random, folder, version=3)


def query_locks(random: Random, folder: Path) -> Recorded:
    """Bookings with locks on ranges of the index, and with the steps `rewrite` and `put_unless`."""
    yield "query-locks", _book_rooms(random, folder, version=4)


def _extended_puts(random: Random, first: PutStep, second: PutStep) -> Txn:
    if random.random() < 0.6:
        return Txn(success=[Step(rewrite=first)])
    txn = Txn()
    for put in (first, second):
        txn.success.add(put_unless={"key": put.key, "value": put.value, "ttl_ms": put.ttl_ms, "unless_key": second.key})
    return txn


def _book_rooms(random: Random, folder: Path, version: int) -> RecordedLog:
    clock = Clock()
    shard = Shard(random, clock, start_of(0, 1, VOTERS, 50_000), folder / "queries")
    by_room = [1, "by_room", False, [["room", 1, b""]]]
    open_attempts: list[tuple[bytes, cross.Vote]] = []

    def booking() -> PutStep:
        value = b'{"room": "%d"}' % random.randrange(6)
        return PutStep(key=b"key-%d" % random.randrange(4), value=value, ttl_ms=random.choice((0, 0, 300)))

    def query() -> cross.IndexCompare:
        """It holds for an empty range, or one with a single live row."""
        room = b"s:%d" % random.randrange(6)
        rows = [(key, shard.replica.get(wire.DATA + key)) for key in (b"key-%d" % number for number in range(4))]
        matching = [(key, row) for key, row in rows if row and row.endswith(b'"%s"}' % room[2:])]
        digest = digest_of_rows((key, header_of(row).version) for key, row in matching[:1])
        return cross.IndexCompare(index_id=1, start=room + b"#", end=room + b"$", digest=digest)

    for number in range(240):
        clock.now_ms += 50
        if number % 80 == 0:
            specs = [] if number == 80 else [[by_room, 0, 0, b"", 0, b"", []]]
            shard.do(wire.command("kv.index", 0, encode_value([1, number + 1, specs])))
        if number % 80 == 5:
            shard.do(wire.command("kv.build_index", 0, (1).to_bytes(8, "big") + (9).to_bytes(4, "big")))
        put = booking()
        shard.do(wire.write(shard.stamp(), wire.Write(put.key, put.value, ttl_ms=put.ttl_ms)))
        attempt = cross.Attempt(id=b"%016d" % number, home_group=7)
        txn = Txn(success=[Step(put=booking())] * random.randrange(2))
        if version >= 4:
            steps = _extended_puts(random, booking(), booking()).SerializeToString()
            shard.do(wire.txn(shard.stamp(), 1, put.key, b"txn-%d" % number, steps, version=2))
            txn = random.choice((txn, _extended_puts(random, booking(), booking())))
        if number % 3:
            decide = cross.Decide(attempt=attempt, key=put.key, epoch=1, txn=txn, queries=[query()])
            shard.do(*[wire.command("kv.decide", shard.stamp(), decide.SerializeToString(), version)] * 2)
            continue
        queries = [query() for _ in range(random.randrange(3))]
        prepare = cross.Prepare(attempt=attempt, group=7, epoch=1, txn=txn, queries=queries).SerializeToString()
        prepare_version = version if queries or version >= 4 else 2
        verdict = shard.do(wire.command("kv.prepare", shard.stamp(), prepare, prepare_version))[0]
        open_attempts.append((attempt.id, cross.Verdict.FromString(plain(verdict)).vote))
        shard.do(wire.expire(shard.stamp(), version=2))
        while open_attempts and random.random() < 0.7:
            attempt_id, vote = open_attempts.pop()
            finish = cross.Finish(attempt_id=attempt_id, decision=cross.Decision(votes=[vote]))
            shard.do(wire.command("kv.finish", shard.stamp(), finish.SerializeToString()))
    return shard.finish()


SCENARIOS: dict[int, Callable[[Random, Path], Recorded]] = {
    1: one_shard,
    2: one_split,
    3: merge,
    4: mirror,
    5: timed_ids,
    6: secondary_indexes,
    7: queues,
    24: second_extraction,
    250: transaction_queries,
    264: query_locks,
    280: merged_terms,
    320: named_terms,
    360: tightened_indexes,
    370: rules_and_restored_rows,
    371: bounded_adds,
    372: expiry_times,
}
"""By seed."""
