"""Sessions: EVENTUAL reads carry the revision that the session has seen of their shard, and become STRONG if none is
known."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import flotta
import pytest
from flotta import AsyncClient, Client, Consistency, Delete, Entry, Get, Put
from flotta._core.messages import request_of
from flotta._core.session_revisions import SessionRevisions
from flotta_cluster.hashing import key_hash
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb.gateway_pb2 import Status
from grpc import StatusCode
from hypothesis import given
from hypothesis import strategies as st

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.loop_thread import LoopThread

pytestmark = pytest.mark.slow

REFUSED = gw.Status(code=Status.PRECONDITION_FAILED, message="shard-0 has only reached 3")


@pytest.fixture
async def client(gateway: FakeGateway) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(gateway.address, timeout_ms=3_000) as client:
        yield client


def reads(gateway: FakeGateway) -> list[tuple[int, int, int, int]]:
    """What each get asked for: consistency, mode, revision, number of shards."""
    options = [request.options for request in gateway.seen if isinstance(request, gw.GetRequest)]
    return [
        (option.consistency, option.read_mode, option.session_revision, option.session_shard_count)
        for option in options
    ]


STRONG = (gw.STRONG, 0, 0, 0)


def of_session(revision: int, shards: int = 1) -> tuple[int, int, int, int]:
    return (gw.EVENTUAL, gw.READ_YOUR_WRITES, revision, shards)


async def test_reads_carry_the_highest_revision_seen(client: AsyncClient, gateway: FakeGateway) -> None:
    async with client.session() as session:
        assert await session.get("k") is None
        assert await session.put("k", "1") == 1
        entry = await session.get("k")
        assert entry is not None and entry.value == b"1"
        gateway.version = 40  # others write
        await session.get("k")
        await session.get("k")
        await session.put("l", "2")
        await session.get("k")
        assert await session.delete("k") == 42
        assert await session.get("k", head_only=True, max_staleness_ms=70) is None
        assert reads(gateway) == [STRONG, *map(of_session, (1, 1, 40, 41, 42))]
        assert (gateway.seen[-1].head_only, gateway.seen[-1].options.max_staleness_ms) == (True, 70)
        await session.get("k", consistency=Consistency.STRONG)
        assert reads(gateway)[-1] == STRONG
    await client.get("k", consistency=Consistency.EVENTUAL)
    assert reads(gateway)[-1] == (gw.EVENTUAL, 0, 0, 0), "the client itself has no session"


async def test_sessions_are_independent(client: AsyncClient, gateway: FakeGateway) -> None:
    first, other = client.session(), client.session()
    await first.put("k", "1")
    await other.get("k")
    await first.get("k")
    assert reads(gateway) == [STRONG, of_session(1)]


async def test_revision_rejected_by_the_shard_is_dropped(client: AsyncClient, gateway: FakeGateway) -> None:
    session = client.session()
    await session.put("k", "1")
    gateway.script = [REFUSED]
    entry = await session.get("k")
    assert entry is not None and entry.value == b"1"
    await session.get("k")
    assert reads(gateway) == [of_session(1), STRONG, of_session(1)]


async def test_read_is_strong_after_a_write_of_unknown_outcome(client: AsyncClient, gateway: FakeGateway) -> None:
    session = client.session()
    await session.put("k", "1")
    gateway.script = [gw.Status(code=Status.TIMEOUT, message="no answer")]
    with pytest.raises(flotta.OutcomeUnknownError):
        await session.put("k", "2")
    await session.get("k")
    gateway.script = ["hang"]
    with pytest.raises(flotta.OutcomeUnknownError):
        await session.put("k", "2", timeout_ms=700)
    await session.get("k")
    gateway.script = ["hang"]
    with pytest.raises(flotta.OutcomeUnknownError):
        await session.batch([Put("k", "2")], timeout_ms=700)
    await session.get("k")
    gateway.script = [StatusCode.UNAVAILABLE, gw.Status(code=Status.UNAVAILABLE, message="no leader")]
    with pytest.raises(flotta.OutcomeUnknownError):
        await session.put("k", "2")
    await session.get("k")
    assert reads(gateway) == [STRONG] * 4


async def test_misses_and_rejections_advance_the_session(client: AsyncClient, gateway: FakeGateway) -> None:
    """A key that was there for `if_absent` must be there for the next read, whichever replica answers it."""
    session = client.session()
    await session.put("k", "1")
    gateway.version = 40  # others write
    with pytest.raises(flotta.AlreadyExistsError):
        await session.put("k", "2", if_absent=True)
    await session.get("k")
    gateway.version = 50
    with pytest.raises(flotta.VersionMismatchError):
        await session.put("k", "2", if_version=9)
    assert await session.get("absent") is None
    gateway.version = 60
    assert await session.delete("absent") is None
    await session.get("k")
    assert reads(gateway) == [*map(of_session, (40, 50, 60))]


@pytest.mark.parametrize("code", [Status.OK, Status.NOT_FOUND, Status.ALREADY_EXISTS, Status.VERSION_MISMATCH])
async def test_read_is_strong_after_a_reply_without_revision(
    client: AsyncClient, gateway: FakeGateway, code: Status.Code.ValueType
) -> None:
    """Older gateways report no revision with a rejection."""
    session = client.session()
    await session.put("k", "1")
    gateway.script = [gw.Status(code=code, message="as an older gateway says it", shard_id="shard-0")]
    await session.batch([Put("k", "2")], return_errors=True)
    await session.get("k")
    assert reads(gateway) == [STRONG]


async def test_batches_are_part_of_the_session(client: AsyncClient, gateway: FakeGateway) -> None:
    session = client.session()
    weak = Consistency.EVENTUAL
    await session.batch([Put("a", "1"), Get("a", weak), Get("b", weak)])
    assert reads(gateway) == [STRONG, STRONG]
    results = await session.batch(
        [Get("a", weak), Put("b", "2"), Get("b", weak), Get("a"), Delete("a"), Get("a", weak)]
    )
    assert reads(gateway)[2:] == [of_session(1), STRONG, STRONG, STRONG]
    assert isinstance(results[2], Entry) and results[2].value == b"2"
    await session.get("b")
    assert reads(gateway)[-1] == of_session(3)
    gateway.script = [REFUSED]
    results = await session.batch([Get("b", weak), Get("b", weak)])
    assert [entry.value for entry in results if isinstance(entry, Entry)] == [b"2", b"2"]
    assert reads(gateway)[-3:] == [of_session(3), of_session(3), STRONG]


async def test_session_retries_overload_and_raises_other_errors(client: AsyncClient, gateway: FakeGateway) -> None:
    session = client.session()
    gateway.script = [gw.Status(code=Status.RATE_LIMITED, message="busy", retry_after_ms=20)]
    assert await session.put("k", "1", if_absent=True) == 1
    with pytest.raises(flotta.AlreadyExistsError):
        await session.put("k", "1", if_absent=True)
    with pytest.raises(flotta.VersionMismatchError):
        await session.put("k", "1", if_version=9)


KEYS = [b"k%d" % number for number in range(12)]
STEPS = st.lists(
    st.tuples(st.sampled_from(["wrote", "read", "lost"]), st.sampled_from(KEYS), st.integers(1, 50), st.integers(1, 4)),
    max_size=40,
)


@given(STEPS)
def test_no_read_requests_an_older_revision_than_seen(steps: list[tuple[str, bytes, int, int]]) -> None:
    """Against a model: what was seen of each shard since the number of shards was heard for the first time."""
    revisions = SessionRevisions()
    observed: dict[int, int] = {}
    known = 0
    for action, key, revision, count in steps:
        index = key_hash(key) % count
        status = gw.Status(code=Status.TIMEOUT if action == "lost" else Status.OK, shard_id=f"shard-{index}")
        request = request_of(Put(key, b"") if action != "read" else Get(key), None)
        kind: Any = gw.GetResponse if action == "read" else gw.PutResponse
        revisions.is_ahead(request, kind(status=status, revision=revision, shard_count=count))
        if action == "lost":
            observed.pop(key_hash(key) % known if known else 0, None)
        else:
            observed = observed if known == count else {}
            known = count
            observed[index] = max(revision, observed.get(index, 0))
        for other in KEYS:
            asked = request_of(Get(other, Consistency.EVENTUAL), None)
            assert isinstance(asked, gw.GetRequest)
            revisions.prepare([asked])
            options = asked.options
            expected = observed.get(key_hash(other) % known) if known else None
            if expected is None:
                assert (options.consistency, options.read_mode) == (gw.STRONG, 0)
            else:
                assert (options.session_revision, options.session_shard_count) == (expected, known)
                assert (options.consistency, options.read_mode) == (gw.EVENTUAL, gw.READ_YOUR_WRITES)


def test_reply_with_different_shard_count_has_no_revision() -> None:
    revisions = SessionRevisions()
    key = next(key for key in KEYS if key_hash(key) % 4 != key_hash(key) % 2)
    request = request_of(Put(key, b""), None)
    old = f"shard-{key_hash(key) % 2}"
    revisions.is_ahead(
        request, gw.PutResponse(status=gw.Status(code=Status.OK, shard_id=old), revision=9, shard_count=4)
    )
    asked = request_of(Get(key, Consistency.EVENTUAL), None)
    assert isinstance(asked, gw.GetRequest)
    revisions.prepare([asked])
    assert asked.options.consistency == gw.STRONG


def test_the_blocking_session_does_the_same() -> None:
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway().start())
        with Client(gateway.address, timeout_ms=3_000) as client, client.session() as session:
            session.put("k", "1")
            entry = session.get("k")
            assert entry is not None and entry.value == b"1"
            assert session.batch([Get("k", Consistency.EVENTUAL)]) == [entry]
            assert session.delete("k") == 2
        assert reads(gateway) == [of_session(1), of_session(1)]
        loop.run(gateway.kill())
