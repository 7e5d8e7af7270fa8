"""Which shard an archiver polls, when, and how it handles the responses."""

from __future__ import annotations

import pytest
from flotta_admin.backups.archiver.chains import Chains
from flotta_admin.backups.archiver.follower import ANSWER_BYTES_MAX, BEHIND_MS, EVERY_MS, SLACK_MS, Follower
from flotta_backup.format.names import ShardKey
from flotta_backup.pitr.timeline import CLOCKS_DIFFER_MS
from flotta_proto.flotta.archive_pb2 import ShardBlock
from flotta_proto.flotta.storage_pb2 import Operation, Reply, ShardChanges
from flotta_proto.flotta.watch_pb2 import Change, Row
from flotta_proto.kvdb.gateway_pb2 import Status

ONE, TWO = ShardKey("default", 0, 2), ShardKey("default", 1, 2)
WALL_MS = 1_000_000


class FollowerHarness:
    """A follower, the requests that it has sent, and the blocks that it has taken."""

    def __init__(self) -> None:
        self.chains = Chains()
        self.chains.tables_are({"default": ("default", [ONE, TWO])}, WALL_MS)
        self.chains.begin(ONE, 10, WALL_MS)
        self.sent: list[tuple[str, Operation]] = []
        self.blocks: list[ShardBlock] = []
        self.has_room = True
        self.replicas = ["a:1"]
        self.follower = Follower(
            self.chains, self._send, self.blocks.append, lambda: self.has_room, lambda _: self.replicas
        )
        self.follower.lead({"shard-0": "a:1", "shard-1": "b:1"})
        self.now_ms = 0

    def _send(self, address: str, requests: list[Operation]) -> None:
        self.sent += [(address, request) for request in requests]

    def tick(self, after_ms: int = 0, *, probes: bool = False) -> list[tuple[str, Operation]]:
        """The requests for changes, or the probes, that are sent `after_ms` later."""
        self.now_ms += after_ms
        self.sent.clear()
        self.follower.tick(self.now_ms, WALL_MS + self.now_ms)
        return [one for one in self.sent if one[1].changes.HasField("after") != probes]

    def reply(self, request: Operation, address: str = "a:1", **fields: object) -> None:
        reply = Reply(**({"call": request.call, "code": Status.OK} | fields))  # type: ignore[arg-type]
        self.sent.clear()
        self.follower.replied(address, [reply], self.now_ms, WALL_MS + self.now_ms)


def changes(*revisions: int, upto: int = 0, size: int = 1, **fields: object) -> bytes:
    rows = [Row(key=b"k", value=b"v" * size)]
    entries = [Change(revision=revision, time_ms=WALL_MS + revision, rows=rows) for revision in revisions]
    return ShardChanges(changes=entries, upto=upto or revisions[-1], **fields).SerializeToString()  # type: ignore[arg-type]


@pytest.fixture
def world() -> FollowerHarness:
    return FollowerHarness()


def test_blocks_stay_contiguous_across_empty_responses(world: FollowerHarness) -> None:
    ((address, first),) = world.tick()
    assert (address, first.shard_id, first.changes.after) == ("a:1", "shard-0", 10)
    value = changes(11, 12)
    world.reply(first, value=value)
    assert not world.sent  # a busy shard is asked once a second
    assert not world.tick(EVERY_MS - 1)
    ((_, second),) = world.tick(1)
    assert second.changes.after == 12
    world.reply(second, value=changes(upto=20))
    ((_, third),) = world.tick(EVERY_MS)
    assert third.changes.after == 20
    world.reply(third, value=changes(21))
    assert [(block.after, block.upto, block.first_ms, block.last_ms) for block in world.blocks] == [
        (10, 12, WALL_MS + 11, WALL_MS + 12),
        (12, 21, WALL_MS + 21, WALL_MS + 21),
    ]
    assert world.blocks[0].changes == value


def test_full_response_triggers_the_next_request_immediately(world: FollowerHarness) -> None:
    ((_, first),) = world.tick()
    world.reply(first, value=changes(11, size=ANSWER_BYTES_MAX))
    assert [request.changes.after for _, request in world.sent] == [11]


def test_write_rate_is_blamed_only_after_the_shard_responds(world: FollowerHarness) -> None:
    def reasons() -> list[str]:
        return [shard.why for shard in world.follower.covered(WALL_MS + 2 * BEHIND_MS)[1]]

    assert reasons() == ["the archiver has not read its latest changes yet"]
    ((_, first),) = world.tick(2 * BEHIND_MS)
    assert reasons() == ["the archiver has not read its latest changes yet"]
    world.reply(first, value=changes(11, newest=500))
    assert reasons() == ["its changes arrive faster than they can be archived"]


def test_full_buffer_drops_responses_and_pauses_requests(world: FollowerHarness) -> None:
    ((_, first),) = world.tick()
    world.has_room = False
    world.reply(first, value=changes(11))
    assert (world.blocks, world.tick(EVERY_MS)) == ([], [])
    world.has_room = True
    assert [request.changes.after for _, request in world.tick()] == [10]


def test_new_leader_is_found_by_hint_or_map(world: FollowerHarness) -> None:
    ((_, first),) = world.tick()
    world.reply(first, code=Status.NOT_LEADER, leader_hint="b:1", message="no")
    ((address, _),) = world.tick(EVERY_MS)
    assert address == "b:1"
    world.follower.lead({"shard-0": "c:1"})
    assert [address for address, _ in world.tick()] == ["c:1"]


def test_broken_stream_is_retried_and_its_shards_lag(world: FollowerHarness) -> None:
    world.tick()
    world.follower.broken("a:1", "the node is gone", world.now_ms)
    assert not world.tick()
    covered_ms, behind = world.follower.covered(WALL_MS + BEHIND_MS + 1)
    assert (covered_ms, [(one.since_ms, one.why) for one in behind]) == (
        WALL_MS + BEHIND_MS + 1,
        [(WALL_MS, "the node is gone")],
    )
    assert [request.shard_id for _, request in world.tick(EVERY_MS)] == ["shard-0"]


def test_a_silent_shard_is_covered_while_its_node_answers_probes(world: FollowerHarness) -> None:
    world.tick()
    ((_, probe),) = world.tick(5_000, probes=True)
    assert world.follower.covered(WALL_MS + 5_000) == (WALL_MS, [])
    world.reply(probe)
    assert world.follower.covered(WALL_MS + 5_000) == (WALL_MS + 5_000 - SLACK_MS, [])


def test_a_slow_node_has_time_to_answer_a_probe(world: FollowerHarness) -> None:
    world.tick()
    ((_, probe),) = world.tick(5_000, probes=True)
    assert not world.tick(EVERY_MS, probes=True)
    world.reply(probe)
    assert len(world.tick(probes=True)) == 1


def test_former_leader_covers_nothing(world: FollowerHarness) -> None:
    world.tick()
    ((_, probe),) = world.tick(5_000, probes=True)
    world.reply(probe, code=Status.NOT_LEADER, leader_hint="b:1", message="no")
    assert world.follower.covered(WALL_MS + 5_000) == (WALL_MS, [])
    assert ("b:1", 10) in [(address, request.changes.after) for address, request in world.tick(EVERY_MS)]


def test_lost_changes_break_the_chain_until_a_full_backup(world: FollowerHarness) -> None:
    ((_, first),) = world.tick()
    world.reply(first, value=changes(upto=99, compacted="they are forgotten"))
    assert not world.tick(EVERY_MS)
    assert [one.why for one in world.chains.end_round(0)[1]] == ["they are forgotten"]
    world.chains.begin(ONE, 120, WALL_MS)
    assert [request.changes.after for _, request in world.tick()] == [120]


def test_small_response_before_a_large_change_is_not_complete(world: FollowerHarness) -> None:
    ((_, first),) = world.tick(30_000)
    world.reply(first, value=changes(11, newest=12))
    assert world.chains.shards[ONE].covered_ms == WALL_MS
    ((_, second),) = world.sent
    world.reply(second, value=changes(12, newest=12))
    assert world.chains.shards[ONE].covered_ms == WALL_MS + 30_000 - CLOCKS_DIFFER_MS
