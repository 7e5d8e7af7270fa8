"""Whatever a real lane accepts, Python logs at once and with the same bytes, however the shard's gate changes."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any

import flotta_native as native
import pytest
from flotta_cluster.features import FLOOR
from flotta_consensus.api import Unknown
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.cross_shard_pb2 import Attempt, Decide, Finish, Prepare
from flotta_proto.flotta.txn_pb2 import Compare, Txn
from flotta_proto.kvdb.coordinator_pb2 import TableOptions
from flotta_storage.command_registry import COMMANDS
from flotta_storage.core.index_catalog import IndexSpec
from flotta_storage.core.locking.key_locks import Footprint
from flotta_storage.cross_shard.recovery import PartRecovery
from flotta_storage.indexes.build_commands import define_payload
from flotta_storage.replicas.holds import RESHAPING

from tests.harness.waiting import until
from tests.unit.storage.handler_setup import Setup, put

GROUP = 100
LINK = 3
KINDS = (pb.PUT, pb.DELETE, pb.TXN, pb.PREPARE, pb.DECIDE, pb.FINISH)
REQUESTS = 120
CONTENDED = b"contended"
NAME_AT = 10  # in a log entry


class Shard(Setup):
    """Python's request path and a real lane. After the setup, neither applies what it logs."""

    def __init__(self, seed: int) -> None:
        super().__init__(requests_max=10_000)
        self.random = Random(seed)
        self.replica = self.replicas.of_group(GROUP)
        self.run(put())
        first = Prepare(attempt=self.attempt(), group=GROUP, epoch=1, txn=Txn(success=[{"put": {"key": b"k"}}]))
        self.run(pb.Operation(kind=pb.PREPARE, value=first.SerializeToString()))
        self.run(pb.Operation(kind=pb.FINISH, value=Finish(attempt_id=first.attempt.id).SerializeToString()))
        assert self.replica.ledger().last_revision, "a lane takes parts only after the first one"
        self.host = native.RaftHost(1, "raft", applied={}, mode="manual", disk=native.SimDisk(seed))
        self.host.create_group(GROUP, self.replica.replica, [self.replica.replica])
        self.host.campaign(GROUP)
        self.host.drive()
        self.host.poll()
        self.lanes = native.FastPathLanes()
        self.lanes.add_link(LINK)
        methods = {
            name: getattr(self.lanes, name) for name in ("close_lane", "close_lanes", "close_to_parts", "in_work")
        }
        self.handler.open_lanes(SimpleNamespace(open_lane=partial(self.lanes.open_lane, now_us=0), **methods))

    def logged_by_python(self, request: pb.Operation, link: int = 0) -> list[bytes]:
        logged: list[bytes] = []

        def propose(group: int, payloads: Sequence[bytes], done: Any, *_: object) -> None:
            logged.extend(payloads)
            done([Unknown("not applied")] * len(payloads))

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.groups, "propose_many_with", propose)
            self.handler.handle([pb.Operation.FromString(request.SerializeToString())], self.into([]), link)
        return logged

    def logged_by_lane(self, request: pb.Operation) -> list[bytes]:
        self.lanes.frame(self.host, LINK, pb.OperationFrame(operations=[request]).SerializeToString(), 0)
        self.host.drive()
        return [payload for *_, payload in self.host.poll().applies]

    def open_lane(self) -> None:
        """A delete does that even where a put is refused."""
        self.logged_by_python(pb.Operation(call=1, kind=pb.DELETE, shard_id="shard-0", epoch=1, key=b"k"), LINK)

    def attempt(self) -> Attempt:
        return Attempt(id=self.random.randbytes(16), home_group=GROUP)

    def request_id(self) -> str:
        return f"flotta:{self.stamps.now_ms()}:{self.random.random()}"

    def decide(self, key: bytes, txn: Txn) -> pb.Operation:
        decide = Decide(attempt=self.attempt(), key=key, epoch=1, txn=txn, fingerprint=bytes(16))
        decide.request_id = self.request_id().encode()
        return pb.Operation(kind=pb.DECIDE, key=key, epoch=1, value=decide.SerializeToString())

    def random_request(self, kind: int) -> pb.Operation:
        """Most are valid. The others are just beyond a limit of some gate."""
        choose = self.random.choice
        key = self.random.randbytes(8)
        if kind != pb.PREPARE:  # the host would leave all later writes of a locked key to Python
            key = choose([key, key, CONTENDED])
        value = b"v" * choose([0, 1, 8, 9, 64, 65])
        txn = Txn(success=[choose([{"put": {"key": key, "value": value}}, {"delete": {"key": key}}])])
        if choose([False, True]):
            txn.compares.add(key=key, target=Compare.VERSION, relation=Compare.EQUAL, version=1)
        request = pb.Operation(kind=kind, key=key, epoch=1)
        if kind in (pb.PUT, pb.DELETE):
            request.epoch = choose([1] * 12 + [0, 2])
            request.value = value if kind == pb.PUT else choose([b""] * 6 + [value])
            request.ttl_ms = choose([0] * 8 + [5, 1 << 62])
            request.if_version_equals = choose([0, 0, 7])
            request.if_not_exists = choose([False] * 5 + [True])
            request.request_id = choose(["", "id", self.request_id(), "é" * 200])
        elif kind == pb.TXN:
            request.value = txn.SerializeToString()
            request.request_id = choose(["", self.request_id()])
        elif kind == pb.PREPARE:
            prepare = Prepare(attempt=self.attempt(), group=choose([GROUP, GROUP, 7]), epoch=1, txn=txn)
            request.value = prepare.SerializeToString()
        elif kind == pb.DECIDE:
            request = self.decide(key, txn)
        else:
            request.value = Finish(attempt_id=self.attempt().id).SerializeToString()
        request.call = 1
        request.shard_id = "shard-0"
        return request

    def compare(self) -> Counter[int]:
        """Returns how many requests of each kind the lane has taken."""
        taken: Counter[int] = Counter()
        levels = {command.full_name.encode(): command.feature.level for command in COMMANDS if command.feature}
        for kind in KINDS * (REQUESTS // len(KINDS)):
            request = self.random_request(kind)
            by_lane = self.logged_by_lane(request)
            by_python = self.logged_by_python(request)
            if by_lane:
                assert by_lane == by_python, request
                taken[kind] += 1
            for entry in by_python:
                name = entry[NAME_AT : NAME_AT + entry[NAME_AT - 1]]
                assert levels.get(name, FLOOR) <= self.level, "a replica would exit at this entry"
        return taken

    # Changes of the gate

    def set_rule(self, **options: Any) -> None:
        self.rule(TableOptions(**options))
        self.replicas.gate_changed()  # as the backend does for each map

    def fill_disk(self) -> None:
        self.handler.no_puts = "the disk is full"

    def pause(self) -> None:
        self.handler.pauses.begin(self.replica, 1, 1_000)

    def hold(self) -> None:
        self.replicas.hold(self.replica, RESHAPING, self.groups.now_ms())

    def reserve(self) -> None:
        txn = Txn(success=[{"put": {"key": CONTENDED}}])
        self.run(pb.Operation(kind=pb.RESERVE, ticket=1, hold_ms=100, value=txn.SerializeToString()))

    def reserve_range(self) -> None:
        txn = Txn(compares=[Compare(key=b"a", range_end=b"z", target=Compare.ROWS)])
        self.run(pb.Operation(kind=pb.RESERVE, ticket=2, hold_ms=100, value=txn.SerializeToString()))

    def claim(self) -> None:
        until_ms = self.groups.now_ms() + 1_000
        self.shards.parking.until_unlocked(self.replica, Footprint(writes=[CONTENDED]), until_ms, lambda _: None)


ALL = set(KINDS)
NO_PARTS = {pb.PUT, pb.DELETE, pb.TXN}
# Each change, and the kinds that the lane takes if it opens afterwards.
CHANGES: dict[str, tuple[Callable[[Shard], None], set[int]]] = {
    "small values": (lambda shard: shard.set_rule(value_bytes_max=8), ALL),
    "read-only": (lambda shard: shard.set_rule(read_only=True), set()),
    "full disk": (Shard.fill_disk, set()),
    "pause": (Shard.pause, set()),
    "reservation": (Shard.reserve, NO_PARTS),
    "reserved range": (Shard.reserve_range, set()),
    "hold": (Shard.hold, NO_PARTS),
    "claim": (Shard.claim, NO_PARTS),
}


@pytest.mark.parametrize("name", CHANGES)
async def test_lane_opens_as_far_as_its_gate_allows(name: str) -> None:
    change, expected = CHANGES[name]
    shard = Shard(seed=1)
    change(shard)
    shard.open_lane()
    assert set(shard.compare()) == expected


async def test_lane_leaves_reserved_keys_and_tickets_to_python() -> None:
    def is_taken(*keys: bytes, ticket: int = 0) -> bool:
        txn = Txn(success=[{"put": {"key": key}} for key in keys])
        request = pb.Operation(call=1, kind=pb.TXN, shard_id="shard-0", epoch=1, key=keys[0], ticket=ticket)
        request.value = txn.SerializeToString()
        return bool(shard.logged_by_lane(request))

    shard = Shard(seed=1)
    shard.reserve()
    shard.open_lane()
    assert is_taken(b"a", b"b")
    assert not is_taken(b"a", CONTENDED)
    assert not is_taken(b"a", ticket=1)


@pytest.mark.parametrize("seed", range(16))
async def test_open_lane_never_takes_more_than_python(seed: int) -> None:
    shard = Shard(seed)
    shard.open_lane()
    assert shard.compare()
    first = list(CHANGES)[seed % len(CHANGES)]
    for name in (first, *shard.random.sample(list(CHANGES), 2)):
        CHANGES[name][0](shard)
        shard.compare()
        shard.open_lane()


@pytest.mark.parametrize("name", CHANGES)
async def test_comparison_finds_a_missing_notification(name: str) -> None:
    shard = Shard(seed=1)
    shard.open_lane()
    shard.replicas.gate_watchers.clear()
    CHANGES[name][0](shard)
    with pytest.raises(AssertionError):
        for _ in range(5):
            shard.compare()


async def test_hold_narrows_the_lane_once_no_part_is_stuck() -> None:
    shard = Shard(seed=1)
    node = SimpleNamespace(replicas=shard.replicas, model=None, asker=SimpleNamespace(nodes=None), stamps=shard.stamps)
    recovery = PartRecovery(node, shard.groups)
    part = Prepare(attempt=shard.attempt(), group=GROUP, epoch=1, txn=Txn(success=[{"put": {"key": b"k"}}]))
    shard.run(pb.Operation(kind=pb.PREPARE, value=part.SerializeToString()))
    shard.replicas.ledger_changed(GROUP)
    shard.replica.holds.is_stuck = True
    shard.run(pb.Operation(kind=pb.FINISH, value=Finish(attempt_id=part.attempt.id).SerializeToString()))
    shard.hold()
    shard.open_lane()
    assert set(shard.compare()) == ALL, "a hold does not count while a part is stuck"

    task = asyncio.create_task(recovery.run())
    await until(lambda: not shard.replica.holds.is_stuck)
    task.cancel()
    assert {pb.PUT, pb.DELETE} <= set(shard.compare()) <= NO_PARTS


def test_lane_takes_all_kinds_beside_the_previous_release() -> None:
    shard = Shard(seed=1)
    shard.level = FLOOR
    shard.open_lane()
    assert set(shard.compare()) == ALL


def test_follower_opens_no_lane() -> None:
    shard = Shard(seed=1)
    shard.groups.leads = False
    shard.open_lane()
    assert not shard.compare()


@pytest.mark.parametrize("is_unique", [False, True])
def test_host_answers_no_put_that_an_index_may_refuse(is_unique: bool) -> None:
    shard = Shard(seed=1)
    payload = define_payload(1, [IndexSpec(7, "i", is_unique, (("a", 2, b""),))])
    shard.groups.propose_many_with(GROUP, [payload], lambda _: None, 1_000)
    shard.open_lane()
    frame = pb.OperationFrame(operations=[put(call=1, shard_id="shard-0", epoch=1)])
    assert not shard.lanes.frame(shard.host, LINK, frame.SerializeToString(), 0)
    shard.host.drive()
    assert bool(shard.host.poll().answers) is not is_unique
