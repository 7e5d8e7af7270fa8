"""Forwarding of client writes from a mirror to its source, with failures at each step."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.retry import Failure
from flotta_gateway.core.mirror_failures import SOURCE_PREFIX, MirrorStalled, NotReached, SourceLost
from flotta_gateway.dispatch.forwarding import ANY_REVISION, SourceLink
from flotta_gateway.dispatch.kv_call import KvCall
from flotta_gateway.dispatch.node_call import NodeCall, whole_reply
from flotta_gateway.dispatch.shard_calls import ShardCall
from flotta_proto.flotta.storage_pb2 import CALL, CALL_MANY, CLEAR, GET, PUT, READ_TXN, SCAN, TXN, Operation, Reply
from flotta_proto.flotta.txn_pb2 import Compare, Txn
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_storage.core.limits import TableRule
from flotta_storage.core.write_gate import read_only_refusal
from flotta_storage.requests.replies import refused

from tests.harness.refusals import code_and_reason
from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.harness.waiting import until
from tests.unit.gateway.gateway_support import SHARDS, Cluster

OF_SOURCE = "t10007"
LATER = 900  # a revision of the shard here; the source's are lower in these tests


class Asked:
    """A question to the source, or to the mirror here, which a test answers."""

    def __init__(self, *given: Any) -> None:
        self.given = given
        self.answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()


class FakeMirrors:
    """Keeps what it is asked."""

    def __init__(self) -> None:
        self.asked: list[Asked] = []
        self.waits: list[Asked] = []
        self.copying: Asked | None = None  # set while rows are copied: writes wait for this
        self.tasks: set[asyncio.Task[None]] = set()

    async def ask(self, table_id: str, shard_index: int, request: Operation, deadline_ms: float) -> Reply:
        self.asked.append(Asked(table_id, shard_index, request, deadline_ms))
        return await self.asked[-1].answer  # type: ignore[no-any-return]

    async def reach(
        self, mirror_table_id: str, shard_index: int, revision: int, deadline_ms: float, key: bytes | None = None
    ) -> int:
        if revision == ANY_REVISION:
            return 1 if self.copying is None else await self.copying.answer
        self.waits.append(Asked(mirror_table_id, shard_index, revision, deadline_ms, key))
        return await self.waits[-1].answer  # type: ignore[no-any-return]

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task


class Site(Cluster):
    """A cluster whose table `default` is a mirror."""

    def __init__(self, *, forwards: bool = True, **settings: Any) -> None:
        super().__init__(**settings)
        self.mirrors = FakeMirrors()
        self.answers: list[Any] = []
        if forwards:
            self.dispatcher.source = SourceLink(self.mirrors, self.dispatcher, self.clock, self.mirrors.spawn)
        self.follow(pb.MirrorOf(cluster_id="rome", table_id=OF_SOURCE, copy=1))

    def follow(self, mirror: pb.MirrorOf | None) -> None:
        """The next map says this of the table."""
        options = pb.TableOptions(read_only=mirror is not None, mirror=mirror)
        version = self.current.version
        delta = pb.ShardMapDelta(previous_map_version=version, new_map_version=version + 1)
        delta.partitioning.CopyFrom(pb.PartitioningConfig(num_shards=SHARDS, options=options))
        newer = self.current.with_delta(delta)
        assert newer is not None and newer is not self.current
        self.current = newer
        self.dispatcher.map_changed()

    def promote(self) -> None:
        mirror = pb.MirrorOf(cluster_id="rome", table_id=OF_SOURCE, copy=1, promotion=pb.MirrorOf.PLANNED)
        self.follow(mirror)

    def put(self, *, request_id: str = "", deadline_ms: int = 5_000) -> KvCall:
        options = gw.WriteOptions(require_idempotency=bool(request_id))
        request = gw.PutRequest(ctx=gw.RequestContext(request_id=request_id), key=b"k", value=b"v", options=options)

        def done(response: bytes) -> None:
            self.answers.append(gw.PutResponse.FromString(response))

        call = KvCall(PUT, request, self.clock.monotonic_ms() + deadline_ms, done)
        self.dispatcher.submit([call])
        return call

    async def asked(self, count: int = 1) -> Asked:
        """The newest question to the source, of so many."""
        await until(lambda: len(self.mirrors.asked) >= count)
        assert len(self.mirrors.asked) == count
        return self.mirrors.asked[-1]

    async def waits(self, count: int = 1) -> Asked:
        await until(lambda: len(self.mirrors.waits) >= count)
        assert len(self.mirrors.waits) == count
        return self.mirrors.waits[-1]

    async def answered(self) -> gw.PutResponse:
        await until(lambda: bool(self.answers))
        (answer,) = self.answers
        assert self.dispatcher.calls_open == 0 and self.dispatcher.bytes_open == 0
        await until(lambda: not self.mirrors.tasks)
        return answer  # type: ignore[no-any-return]


def source_reply(code: Status.Code.ValueType = Status.OK, *, index: int = 2, **fields: Any) -> Reply:
    """An answer of the source. It has the key of these tests in shard 2."""
    return Reply(code=code, shard_id=f"{OF_SOURCE}-{index}", **fields)


async def test_write_is_acknowledged_once_the_mirror_applies_it() -> None:
    site = Site()
    site.put()
    asked = await site.asked()
    mirror_id, index, request, deadline_ms = asked.given
    route = site.current.route_of(b"k")
    assert route is not None
    assert (mirror_id, index, route.shard_id) == ("default", 2, "shard-2")
    assert (request.kind, request.key, request.value) == (PUT, b"k", b"v")
    assert 5_900 <= deadline_ms < 6_000, "a little before the client gives up"
    asked.answer.set_result(source_reply(version=41, revision=41))
    wait = await site.waits()
    assert wait.given == ("default", index, 41, 6_000, b"k")
    assert not site.answers
    wait.answer.set_result(LATER)
    answer = await site.answered()
    assert (answer.status.code, answer.version, answer.revision) == (Status.OK, 41, LATER)
    assert answer.status.shard_id == route.shard_id
    assert not site.sent()
    assert site.observer.counts == {(PUT, Status.OK): 1}


async def test_writes_are_forwarded_and_reads_stay_local() -> None:
    site = Site()
    replies: list[Any] = []
    for kind in (TXN, CALL, CALL_MANY, READ_TXN):
        site.dispatcher.submit([NodeCall(Operation(kind=kind, key=b"k"), 6_000, replies.append)])
    site.dispatcher.submit([KvCall(GET, gw.GetRequest(key=b"k"), 6_000, replies.append)])
    for kind in (CLEAR, SCAN):
        call = ShardCall("default", 3, Operation(kind=kind), 6_000, replies.append, answer=whole_reply)
        site.dispatcher.submit_to_shards([call])
    await site.asked(4)
    assert [asked.given[2].kind for asked in site.mirrors.asked] == [TXN, CALL, CALL_MANY, CLEAR]
    assert site.mirrors.asked[-1].given[1] == 3
    assert sorted(request.kind for request in site.sent()) == [GET, SCAN, READ_TXN]
    site.dispatcher.close()


def submit_condition(site: Site) -> None:
    """A transaction that only compares."""
    request = Operation(kind=READ_TXN, key=b"k", value=Txn(compares=[Compare(key=b"k")]).SerializeToString())
    site.dispatcher.submit([NodeCall(request, 6_000, site.answers.append)])


async def test_gateway_without_a_source_evaluates_no_condition() -> None:
    site = Site(forwards=False)
    submit_condition(site)
    site.clock.advance(5_000)
    await until(lambda: bool(site.answers))
    assert code_and_reason(site.answers[0]) == (Status.UNAVAILABLE, ErrorReason.NOT_CONFIGURED)
    assert not site.sent()


async def test_refusal_waits_until_the_mirror_shows_its_cause() -> None:
    """The client may read the key next, to learn its version."""
    site = Site()
    site.put()
    (await site.asked()).answer.set_result(
        source_reply(Status.VERSION_MISMATCH, message="another version", revision=44)
    )
    wait = await site.waits()
    assert not site.answers
    wait.answer.set_result(LATER)
    answer = await site.answered()
    assert (answer.status.code, answer.status.message) == (Status.VERSION_MISMATCH, "another version")
    assert answer.revision == LATER


async def test_refusal_without_revision_is_immediate_and_names_the_source() -> None:
    site = Site()
    site.put()
    refusal = source_reply(
        Status.PERMISSION_DENIED, message="credential paris may only read", leader_hint="rome-node:1"
    )
    (await site.asked()).answer.set_result(refusal)
    status = (await site.answered()).status
    assert (status.code, status.message) == (Status.PERMISSION_DENIED, f"{SOURCE_PREFIX}credential paris may only read")
    assert not status.leader_hint, "a node that clients here cannot reach"
    assert not site.mirrors.waits


async def test_unsent_write_is_retried_without_a_request_id() -> None:
    site = Site()
    site.put()
    (await site.asked()).answer.set_exception(SourceLost(False, "refused"))
    (await site.asked(2)).answer.set_result(source_reply(version=5, revision=5))
    (await site.waits()).answer.set_result(LATER)
    assert (await site.answered()).version == 5
    assert not site.sent(), "no replica here is an alternative"


async def test_unsent_write_is_reported_as_unsent() -> None:
    site = Site()
    site.put()
    (await site.asked()).answer.set_exception(SourceLost(False, "no gateway of the source can be reached"))
    site.clock.advance(5_000)
    status = (await site.answered()).status
    assert (status.code, status.message) == (Status.UNAVAILABLE, "no gateway of the source can be reached")


async def test_lost_write_is_retried_only_with_a_request_id() -> None:
    site = Site()
    site.put()
    (await site.asked()).answer.set_exception(SourceLost(True, "the connection broke"))
    status = (await site.answered()).status
    assert (status.code, status.message) == (
        Status.TIMEOUT,
        "the connection broke; the write may have happened",
    )
    site.answers.clear()
    site.put(request_id="id")
    (await site.asked(2)).answer.set_exception(SourceLost(True, "the connection broke"))
    again = await site.asked(3)
    assert again.given[2].request_id == "id"
    again.answer.set_result(source_reply(version=7, revision=7, duplicate=True))
    (await site.waits()).answer.set_result(LATER)
    assert (await site.answered()).version == 7


async def test_leader_change_at_the_source_causes_a_retry() -> None:
    site = Site()
    site.put()
    hints = {"leader_hint": "node-1:1", "new_node_hint": "node-1:1"}
    for count, code in enumerate((Status.NOT_LEADER, Status.SHARD_MOVED, Status.UNAVAILABLE), 1):
        (await site.asked(count)).answer.set_result(source_reply(code, message="moved", **hints))
    (await site.asked(4)).answer.set_result(source_reply(version=5, revision=5))
    (await site.waits()).answer.set_result(LATER)
    assert (await site.answered()).status.code == Status.OK
    assert not site.sent(), "addresses of the source mean nothing here"


async def test_timeout_at_the_source_leaves_the_write_in_doubt() -> None:
    site = Site()
    site.put()
    asked = await site.asked()
    site.clock.advance(5_000)
    status = (await site.answered()).status
    assert (status.code, "may have happened" in status.message) == (Status.TIMEOUT, True)
    assert asked.answer.cancelled()


async def test_slow_attempt_is_retried() -> None:
    site = Site()
    site.put(request_id="id")
    first = await site.asked()
    assert first.given[3] < 1_000 + 1_500
    site.clock.advance(1_500)
    second = await site.asked(2)
    assert first.answer.cancelled()
    site.clock.advance(3_500)
    status = (await site.answered()).status
    assert (status.code, "may have happened" in status.message) == (Status.TIMEOUT, True)
    assert second.answer.cancelled()


async def test_attempt_timeout_excludes_the_wait_for_the_mirror() -> None:
    site = Site()
    site.put(request_id="id")
    (await site.asked()).answer.set_result(source_reply(version=5, revision=5))
    wait = await site.waits()
    site.clock.advance(4_000)
    await asyncio.sleep(0.05)  # several looks at the deadlines
    assert len(site.mirrors.asked) == 1 and not site.answers
    wait.answer.set_result(LATER)
    assert (await site.answered()).version == 5


@pytest.mark.parametrize(
    ("reply", "code", "says"),
    [
        (source_reply(version=5, revision=5), Status.TIMEOUT, "may have happened"),
        (source_reply(Status.NOT_FOUND, message="no such key", revision=5), Status.NOT_FOUND, "no such key"),
    ],
)
async def test_deadline_ends_the_wait_for_the_mirror(reply: Reply, code: Status.Code.ValueType, says: str) -> None:
    site = Site()
    site.put()
    (await site.asked()).answer.set_result(reply)
    wait = await site.waits()
    site.clock.advance(5_000)
    answer = await site.answered()
    assert answer.status.code == code and says in answer.status.message
    assert answer.revision == 0, "that of the source means nothing here"
    assert wait.answer.cancelled()


@pytest.mark.parametrize(
    ("reply", "code", "says"),
    [
        (source_reply(version=5, revision=5), Status.TIMEOUT, "the source applied the write"),
        (source_reply(Status.NOT_FOUND, message="no such key", revision=5), Status.NOT_FOUND, "no such key"),
    ],
)
async def test_stalled_mirror_ends_the_wait_with_an_error(reply: Reply, code: Status.Code.ValueType, says: str) -> None:
    site = Site()
    site.put()
    (await site.asked()).answer.set_result(reply)
    (await site.waits()).answer.set_exception(NotReached("the source is another cluster now"))
    status = (await site.answered()).status
    assert status.code == code and says in status.message


async def test_writes_wait_until_their_rows_are_copied() -> None:
    site = Site()
    site.mirrors.copying = Asked()
    site.put()
    await asyncio.sleep(0.05)
    assert not site.mirrors.asked
    site.mirrors.copying.answer.set_result(1)
    (await site.asked()).answer.set_result(source_reply(version=5, revision=5))
    (await site.waits()).answer.set_result(LATER)
    assert (await site.answered()).version == 5


@pytest.mark.parametrize("says_why", [True, False])
async def test_timeout_during_a_copy_is_a_definite_failure(says_why: bool) -> None:
    site = Site()
    site.mirrors.copying = Asked()
    site.put()
    await asyncio.sleep(0.05)
    if says_why:
        site.mirrors.copying.answer.set_exception(NotReached("rows are being copied"))
        await asyncio.sleep(0.05)
    site.clock.advance(5_000)
    status = (await site.answered()).status
    assert (status.code, "rows are being copied" in status.message) == (Status.UNAVAILABLE, says_why)
    assert not site.mirrors.asked


async def test_a_mirror_that_waits_for_an_operator_refuses_writes() -> None:
    site = Site()
    site.mirrors.copying = Asked()
    site.mirrors.copying.answer.set_exception(MirrorStalled("the source has gone back"))
    site.asked_ms = site.clock.monotonic_ms() + 1
    site.put()
    status = (await site.answered()).status
    assert (status.code, status.message) == (Status.PRECONDITION_FAILED, "the source has gone back")
    assert not site.mirrors.asked


async def test_writes_wait_for_promotion_and_then_stay_local() -> None:
    site = Site()
    site.promote()
    site.put()
    await asyncio.sleep(0.05)  # it is tried again meanwhile
    assert not site.mirrors.asked and not site.sent()
    site.follow(None)
    await until(lambda: bool(site.sent()))
    site.answer(version=3, revision=3)
    assert (await site.answered()).version == 3
    assert not site.mirrors.asked


async def test_timeout_during_a_promotion_is_a_definite_failure() -> None:
    site = Site()
    site.promote()
    site.put()
    site.clock.advance(5_000)
    status = (await site.answered()).status
    assert code_and_reason(status) == (Status.UNAVAILABLE, ErrorReason.PROMOTING)


async def test_write_in_doubt_at_source_is_not_applied_locally() -> None:
    """The shard here does not know its request id."""
    for is_finished in (False, True):
        site = Site()
        site.put(request_id="id")
        asked = await site.asked()
        site.promote()
        if is_finished:
            site.follow(None)
        asked.answer.set_exception(SourceLost(True, "the connection broke"))
        status = (await site.answered()).status
        assert (status.code, "may have happened there" in status.message) == (Status.TIMEOUT, True)
        assert not site.sent()


async def test_write_applied_at_source_before_promotion_is_acknowledged() -> None:
    site = Site()
    site.put()
    (await site.asked()).answer.set_result(source_reply(version=5, revision=5))
    wait = await site.waits()
    site.promote()
    wait.answer.set_result(LATER)
    assert (await site.answered()).version == 5


async def test_read_only_refusal_during_promotion_is_retried_locally() -> None:
    """This gateway hears of the promotion after the source does."""
    site = Site()
    site.put()
    refusal = source_reply(Status.PRECONDITION_FAILED, message="table orders is read-only")
    (await site.asked()).answer.set_result(refusal)
    site.promote()
    site.follow(None)
    await until(lambda: bool(site.sent()))
    site.answer(version=3, revision=3)
    assert (await site.answered()).version == 3


async def test_read_only_source_is_reported() -> None:
    site = Site()
    site.put()
    refusal = source_reply(Status.PRECONDITION_FAILED, message="table orders is read-only")
    (await site.asked()).answer.set_result(refusal)
    again = await site.asked(2)
    site.asked_ms = site.clock.monotonic_ms() + 1
    again.answer.set_result(refusal)
    status = (await site.answered()).status
    assert (status.code, status.message) == (Status.PRECONDITION_FAILED, f"{SOURCE_PREFIX}table orders is read-only")


def refusal_of_node() -> dict[str, Any]:
    """What a storage node answers to a write if its map calls the table a mirror."""
    refusal = read_only_refusal(TableRule("default", read_only=True, mirror_copy=1))
    reply = refused(Operation(), refusal)
    return {field.name: value for field, value in reply.ListFields() if field.name != "code"}


async def test_gateway_without_a_source_relays_the_node_reply() -> None:
    site = Site(forwards=False)
    site.put()
    assert [request.kind for request in site.sent()] == [PUT]
    site.answer(Status.PRECONDITION_FAILED, **refusal_of_node())
    status = (await site.answered()).status
    assert code_and_reason(status) == (Status.PRECONDITION_FAILED, ErrorReason.READ_ONLY)


async def test_node_with_stale_map_is_retried_after_promotion() -> None:
    site = Site()
    site.follow(None)
    site.put()
    site.answer(Status.PRECONDITION_FAILED, **refusal_of_node())
    await until(lambda: bool(site.sent()))
    site.answer(version=3, revision=3)
    assert (await site.answered()).version == 3


async def test_write_refusal_is_retried_only_for_mirrors() -> None:
    site = Site()
    site.follow(None)
    site.put()
    site.answer(Status.PRECONDITION_FAILED, message="table default is read-only: it follows a table of another cluster")
    assert (await site.answered()).status.code == Status.PRECONDITION_FAILED


async def test_gateway_with_stale_map_retries_at_the_source() -> None:
    site = Site()
    mirror = pb.MirrorOf(cluster_id="rome", table_id=OF_SOURCE, copy=1)
    site.follow(None)
    site.put()
    site.answer(Status.PRECONDITION_FAILED, **refusal_of_node())
    site.follow(mirror)
    (await site.asked()).answer.set_result(source_reply(version=5, revision=5))
    (await site.waits()).answer.set_result(LATER)
    assert (await site.answered()).version == 5


async def test_write_waits_for_the_source_shard_that_answered() -> None:
    """The source has split, and this cluster has not yet."""
    site = Site()
    site.put()
    (await site.asked()).answer.set_result(source_reply(index=6, version=5, revision=5))
    wait = await site.waits()
    assert wait.given[:3] == ("default", 6, 5)
    wait.answer.set_result(LATER)
    assert (await site.answered()).status.shard_id == "shard-6"


async def test_clear_succeeds_when_the_source_has_fewer_shards() -> None:
    site = Site()
    clear = Operation(kind=CLEAR)
    site.dispatcher.submit_to_shards([ShardCall("default", 3, clear, 6_000, site.answers.append, answer=whole_reply)])
    refusal = source_reply(Status.INVALID_ARGUMENT, message="shard_index 3 is too large")
    (await site.asked()).answer.set_result(refusal)
    (await site.asked(2)).answer.set_result(source_reply(revision=5, value=b"cleared"))
    wait = await site.waits()
    assert wait.given[4] is None, "all keys must be here"
    wait.answer.set_result(LATER)
    await until(lambda: bool(site.answers))
    assert (site.answers[0].value, site.answers[0].revision) == (b"cleared", LATER)


async def test_cancelled_write_leaks_nothing() -> None:
    site = Site()
    phases: list[Callable[[], Coroutine[Any, Any, Asked]]] = [site.asked, site.waits]
    for count, phase in enumerate(phases, 1):
        call = site.put()
        if phase == site.waits:
            (await site.asked(count)).answer.set_result(source_reply(version=5, revision=5))
        waiting = await phase()
        site.dispatcher.abandon(call)
        await until(lambda: not site.mirrors.tasks)
        assert waiting.answer.cancelled()
        assert site.dispatcher.calls_open == 0
    assert not site.answers


async def test_stopping_gateway_answers_all_pending_writes() -> None:
    site = Site()
    replies: list[Reply | Failure] = []
    site.dispatcher.submit([NodeCall(Operation(kind=TXN, key=b"k"), 6_000, replies.append)])
    await site.asked()
    site.dispatcher.close()
    (failure,) = replies
    assert isinstance(failure, Failure) and failure.code == Status.TIMEOUT
