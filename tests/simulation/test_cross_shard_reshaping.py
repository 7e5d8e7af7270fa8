"""Explores every order in which the entries of one transaction across two tables can meet a split or a merge.

The shards run the real commands. The request is sent twice, any message may arrive late or again, and recovery may
begin at any moment. One shard splits or merges, also between a decision and its retry.
"""

from functools import cache
from typing import NamedTuple

import pytest
from flotta_proto.flotta import cross_shard_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Verdict
from flotta_replica.api import BulkResult, Command
from flotta_replica.codec import encode_value
from flotta_replica.overlay import Layer
from flotta_storage.applier import runs
from flotta_storage.command_registry import new_registry
from flotta_storage.core import keys
from flotta_storage.core.commands import new_shard_rows
from flotta_storage.core.ledger import UNUSED, read_ledger
from flotta_storage.core.shard_state import read_state
from flotta_storage.cross_shard import home_commands, part_commands
from flotta_storage.merge import merge_source
from flotta_storage.split import split_commands

pytestmark = pytest.mark.slow

NOW_MS = 1 << 40
KEY = b"b"  # a split gives it to the child
HOME, OTHER = 0, 1  # tables; a shard's group is its table, or 2 more once the key has moved
PREPARES_MAX = 3
KEPT_ROWS = new_registry().kept_rows
TXN = {"success": [{"put": {"key": KEY, "value": b"v"}}]}


class Rows(dict):
    def multi_get(self, wanted):
        return [self.get(key) for key in wanted]

    def due(self, low, high, end, limit):
        return [key for key, _ in self.scan(low, high, limit=limit)]

    def scan(self, low, high, *, reverse=False, limit=None):
        return iter(sorted((row for row in self.items() if low <= row[0] < high), reverse=reverse)[:limit])


class ProtocolState(NamedTuple):
    shards: tuple  # rows by group; None: it does not exist
    sent: frozenset = frozenset()
    waiting: tuple = ()  # for each attempt of a gateway: the kind of reply that it waits for
    prepares: int = 0
    commits: int = 0
    stored: int = 0  # how often the other table has taken the transaction's row
    is_refused: bool = False


@cache
def apply(rows, handler, args, revision):
    """The rows after an entry, its result, and whether it has changed a key."""
    layer = Layer(Rows(rows))
    result = handler(layer, Command(revision, revision, NOW_MS, args))
    after = {**dict(rows), **layer.written()}
    return frozenset(row for row in after.items() if row[1] is not None), result, bool(layer.notes)


@cache
def apply_natively(rows, encode, args, revision):
    """Like `apply`, for a command of the applier."""
    view = Rows(rows)
    made = runs.apply_run(view, {key: view.get(key) for key in KEPT_ROWS}, [encode(NOW_MS, args)], revision, NOW_MS)
    after = {**view, **dict(made.puts), **dict.fromkeys(made.deletes)}
    return frozenset(row for row in after.items() if row[1] is not None), made.results[0], bool(made.notes)


@cache
def ledger_of(rows):
    return UNUSED if rows is None else read_ledger(Rows(rows))


@cache
def message(kind, **fields):
    """A serialised entry. An attempt is (number, the home's group, fence); a vote and a decision are serialised."""
    number, home, fence = fields.pop("attempt")
    attempt = pb.Attempt(id=bytes([number]) * 16, home_group=home, fence=fence)
    if kind == "prepare":
        return pb.Prepare(attempt=attempt, epoch=1, txn=TXN, **fields).SerializeToString()
    if kind == "decide":
        votes = [pb.Vote.FromString(fields["vote"])] if fields["vote"] else []
        request = {"request_id": b"flotta:%d:x" % NOW_MS, "fingerprint": bytes(16), "has_conflict": not votes}
        return pb.Decide(attempt=attempt, key=KEY, epoch=1, txn=TXN, votes=votes, **request).SerializeToString()
    if kind == "finish":
        return pb.Finish(attempt_id=attempt.id, decision=pb.Decision.FromString(fields["decision"])).SerializeToString()
    return (pb.Fence(attempts=[attempt]) if kind == "ask" else pb.Fence(forget=[attempt.id])).SerializeToString()


def with_item(items, at, item):
    return (*items[:at], item, *items[at + 1 :])


def deliver(world, kind, attempt, group, detail):
    """The worlds after an entry: its reply is lost, or its sender takes the next step."""
    number, home, _ = attempt
    at = home if kind in ("decide", "ask") else group
    if (rows := world.shards[at]) is None:
        if kind == "ask":  # the home is gone
            yield world._replace(sent=world.sent | {("finish", attempt, group, b"")})
        return
    is_awaited, following = world.waiting[number] == kind, None
    if kind == "prepare":
        args = message(kind, attempt=attempt, group=group)
        after, verdict, _ = apply_natively(rows, part_commands.prepare_payloads[2], args, 10 + world.prepares)
        world = world._replace(prepares=world.prepares + (after != rows))
        following = None if verdict.kind == Verdict.STALE else ("decide", verdict.vote.SerializeToString())
    elif kind == "decide":
        args = message(kind, attempt=attempt, vote=detail)
        after, verdict, wrote = apply_natively(rows, home_commands.decide_payloads[2], args, 5)
        is_refused = world.is_refused or verdict.kind == Verdict.CONFLICT
        world = world._replace(commits=world.commits + wrote, is_refused=is_refused)
        following = ("finish", verdict.decision.SerializeToString())
    elif kind == "ask":
        after, decisions, _ = apply(rows, home_commands.fence, message(kind, attempt=attempt), 5)
        is_awaited, following = True, ("finish", b"".join(one.SerializeToString() for one in decisions))
    else:
        args = message(kind, attempt=attempt, decision=detail)
        after, _, wrote = apply_natively(rows, part_commands.finish_payload, args, 5)
        world = world._replace(stored=world.stored + wrote)
    world = world._replace(shards=with_item(world.shards, at, after))
    yield world
    if is_awaited and following is not None:
        waiting = world.waiting if kind == "ask" else with_item(world.waiting, number, following[0])
        yield world._replace(sent=world.sent | {(following[0], attempt, group, following[1])}, waiting=waiting)


def reshaped(world, table, how):
    """The world after the key has moved, with its request ids; None: the shard refuses that now."""
    rows = world.shards[table]
    moved = frozenset(row for row in rows if row[0][:1] in (b"d", b"q"))
    if how == "split":
        args = encode_value([2, 1, [1], [["child", table + 2, 1, 1]]])
        after, result, _ = apply(rows, split_commands.split_shard, args, 5)
        is_done, left = result is split_commands.SplitKind.SPLIT, after - moved
    else:
        source = apply(rows, merge_source.start_history, b"", 5)[0]
        is_done, left = apply(source, merge_source.seal, b"", 5)[1], None
    successor = moved | frozenset(new_shard_rows("successor", f"t{table}", 0, 1))
    return (
        world._replace(shards=with_item(with_item(world.shards, table, left), table + 2, successor))
        if is_done
        else None
    )


def steps(world, table, how):
    home, other = (one + 2 if world.shards[one + 2] is not None else one for one in (HOME, OTHER))
    if (number := len(world.waiting)) < 2:
        attempt = (number, home, ledger_of(world.shards[home]).fence)
        yield world._replace(sent=world.sent | {("prepare", attempt, other, b"")}, waiting=(*world.waiting, "prepare"))
    if world.shards[table + 2] is None and (after := reshaped(world, table, how)) is not None:
        yield after
    for kind, attempt, group, detail in world.sent:
        if kind != "prepare" or world.prepares < PREPARES_MAX:
            yield from deliver(world, kind, attempt, group, detail)
        part = ledger_of(world.shards[group]).part_of(bytes([attempt[0]]) * 16)
        if kind == "prepare" and part is not None:
            yield from deliver(world, "ask", attempt, group, b"")
        elif kind == "prepare" and (rows := world.shards[attempt[1]]) is not None:
            after = apply(rows, home_commands.fence, message("forget", attempt=attempt), 5)[0]
            yield world._replace(shards=with_item(world.shards, attempt[1], after))


def explore(table, how):
    """The number of worlds. AssertionError for the first one that is wrong."""
    apply.cache_clear()
    apply_natively.cache_clear()
    first = ProtocolState((*(frozenset(new_shard_rows("first", f"t{one}", 0, 1)) for one in (HOME, OTHER)), None, None))
    seen, left = {first}, [first]
    while left:
        world = left.pop()
        assert world.stored <= world.commits <= 1 - world.is_refused, "it is done twice, by half, or though refused"
        owner = world.shards[OTHER + 2] if world.shards[OTHER + 2] is not None else world.shards[OTHER]
        has_row = any(key == keys.data_key(KEY) for key, _ in owner)
        assert has_row == bool(world.commits) or ledger_of(owner).parts, "an unlocked key lacks a committed write"
        fresh = set(steps(world, table, how)) - seen
        seen |= fresh
        left += fresh
    return len(seen)


@pytest.mark.parametrize("how", ["split", "merge"])
@pytest.mark.parametrize("table", [HOME, OTHER])
def test_transaction_is_atomic_and_applied_once_during_resharding(table, how):
    assert explore(table, how) > 500


def decide_without_its_decision(view, kept, payloads, revision, now_ms, apply_run=runs.apply_run):
    if b"kv.decide" in payloads[0] and read_state(view).epoch > 1:
        return BulkResult([], [], [Verdict(kind=Verdict.STALE)], now_ms)
    return apply_run(view, kept, payloads, revision, now_ms)


@pytest.mark.parametrize(
    ("table", "how", "module", "name", "bug"),
    [
        (OTHER, "split", split_commands, "read_ledger", lambda overlay: UNUSED),
        (OTHER, "merge", merge_source, "read_ledger", lambda overlay: UNUSED),
        (HOME, "merge", merge_source, "read_ledger", lambda overlay: UNUSED),
        (HOME, "split", runs, "apply_run", decide_without_its_decision),
    ],
    ids=["split with a part", "seal with a part", "seal with a decision", "decide overlooks its decision"],
)
def test_planted_bugs_are_found(monkeypatch, table, how, module, name, bug):
    monkeypatch.setattr(module, name, bug)
    with pytest.raises(AssertionError, match=r"an unlocked key|done twice"):
        explore(table, how)
