"""Scan pages return each row once and in order, within limits. Invalid scans get clear errors."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.errors import RateLimited
from flotta_cluster.hashing import shard_index
from flotta_gateway.core.scans import PagePlan, missing_residues
from flotta_proto.flotta.kv_pb2 import ScanRequest, ScanResponse
from flotta_proto.flotta.storage_pb2 import Operation, Reply, ScanPart
from flotta_proto.kvdb import gateway_pb2 as gw
from flotta_proto.kvdb.gateway_pb2 import Status
from google.protobuf.message import DecodeError
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.harness.gateway.page_tokens import token_of
from tests.harness.refusals import code_and_reason
from tests.harness.refusals import refusal_transcript as refusal_transcript
from tests.unit.gateway.scan_world import ScanWorld

pytestmark = pytest.mark.slow

KEYS = st.binary(min_size=1, max_size=3)
ROWS = st.dictionaries(KEYS, st.binary(max_size=300), max_size=50)
MANY = {b"user:%04d" % number: b"value %d" % number for number in range(500)}


def rows_of(pages: list[ScanResponse]) -> list[tuple[bytes, bytes]]:
    return [(entry.key, entry.value) for page in pages for entry in page.entries]


def expected(rows: dict[bytes, bytes], fields: dict[str, Any]) -> list[tuple[bytes, bytes]]:
    prefix, start, end = (fields.get(name, b"") for name in ("prefix", "start", "end"))
    inside = [key for key in rows if key.startswith(prefix) and key >= start and (not end or key < end)]
    return [(key, rows[key]) for key in sorted(inside, reverse=fields.get("reverse", False))]


RANGES = st.fixed_dictionaries(
    {},
    optional={
        "prefix": st.one_of(st.binary(max_size=2), st.just(b"\xff")),
        "start": st.binary(max_size=2),
        "end": st.binary(max_size=2),
        "reverse": st.booleans(),
    },
).filter(lambda fields: not fields.get("end") or fields.get("start", b"") <= fields["end"])


@settings(deadline=None)
@given(ROWS, RANGES, st.integers(1, 6), st.integers(1, 20), st.sampled_from([1, 100, 700, 100_000]), st.integers(0, 2))
def test_pages_match_the_model(
    rows: dict[bytes, bytes], fields: dict[str, Any], shards: int, limit: int, limit_bytes: int, steps_max: int
) -> None:
    async def all_of_it() -> None:
        world = ScanWorld(rows, shards)
        world.steps_max, world.step_rows = steps_max, 3
        pages = await world.pages(limit=limit, limit_bytes=limit_bytes, **fields)
        assert rows_of(pages) == expected(rows, fields)
        assert all(len(page.entries) <= limit for page in pages)
        assert all(page.count == len(page.entries) for page in pages)
        names = await world.pages(limit=limit, keys_only=True, **fields)
        assert rows_of(names) == [(key, b"") for key, _ in expected(rows, fields)]
        counted = await world.pages(count_only=True, **fields)
        assert sum(page.count for page in counted) == len(expected(rows, fields))
        assert rows_of(counted) == []
        assert world.scanner.bytes_open == world.dispatcher.calls_open == 0

    asyncio.run(all_of_it())


@settings(deadline=None, max_examples=50)
@given(ROWS, RANGES, st.lists(st.tuples(st.integers(0, 8), st.integers(0, 2)), max_size=4), st.booleans(), st.data())
def test_scan_continues_while_shards_split(
    rows: dict[bytes, bytes], fields: dict[str, Any], splits: list[tuple[int, int]], flips: bool, data: Any
) -> None:
    """Split between two pages and between two shards of one page; the map is behind, or routes to all of them."""

    async def all_of_it() -> None:
        world = ScanWorld(rows, 3)
        planned = dict(splits)

        def split(count: int) -> None:
            shard_id = f"shard-{planned.pop(count)}"
            if world.classes[shard_id][1] == 3:
                world.split(shard_id, 2)
            if flips and all(count == 6 for _, count in world.classes.values()):
                world.publish(6)

        def script(request: Operation) -> Reply | None:
            if len(world.asked) in planned:
                split(len(world.asked))
            return None

        world.script = script
        assert rows_of(await world.pages(limit=4, **fields)) == expected(rows, fields)
        counted = await world.pages(count_only=True, **fields)
        assert sum(page.count for page in counted) == len(expected(rows, fields))

    asyncio.run(all_of_it())


@given(st.lists(st.tuples(st.integers(0, 7), st.sampled_from([1, 2, 3, 4, 8])), min_size=1, max_size=5, unique=True))
def test_key_classes_are_complete_or_gaps_are_reported(found: list[tuple[int, int]]) -> None:
    found = [(index % count, count) for index, count in found]
    covered = [[value % count == index for value in range(24)] for index, count in found]
    times = [sum(column) for column in zip(*covered, strict=True)]
    more = missing_residues(found)
    if max(times) > 1:
        assert more is None
    elif more is not None:
        owned = [value for value in range(24) for index, count in more if value % count == index]
        assert sorted(owned) == [value for value in range(24) if not times[value]]


def test_row_at_the_frontier_belongs_to_the_next_page() -> None:
    """A piece that stopped behind `a` says that its rest begins at the key after it, which may be another shard's."""
    plan = PagePlan(ScanRequest(), 10, 1_000)
    parts = {
        (0, 2): ScanPart(keys=[b"a"], entries=[b""], rest=b"a\x00"),
        (1, 2): ScanPart(keys=[b"a\x00", b"b"], entries=[b"", b""]),
    }
    page = plan.merge(parts.values())
    assert (page.rows, page.rest) == ([(b"a", b"")], b"a\x00")


async def test_one_round_fills_a_page() -> None:
    world = ScanWorld(MANY, 8)
    page = await world.page(prefix=b"user:", limit=100)
    assert len(world.asked) == 8
    assert 90 <= len(page.entries) <= 100
    assert sum(request.scan.rows_max for _, request in world.asked) < 300
    assert {shard.shard_id for shard in page.shards} == set(world.classes)
    world.asked.clear()
    page = await world.page(limit=10)
    assert 5 <= len(page.entries) <= 10
    assert sum(request.scan.rows_max for _, request in world.asked) < 80


async def test_empty_range_queries_no_shard() -> None:
    world = ScanWorld(MANY)
    for fields in (
        {"prefix": b"user:", "end": b"user:"},
        {"start": b"a", "end": b"a"},
        {"prefix": b"a", "start": b"b"},
    ):
        page = await world.page(**fields)
        assert (page.status.code, page.next_page_token, len(page.entries)) == (Status.OK, b"", 0)
    assert world.asked == []


async def test_oversized_row_is_returned_alone_and_bounded() -> None:
    rows = {**{b"%02d" % number: b"x" * 200_000 for number in range(6)}, b"a": b"small", b"b": b"small"}
    world = ScanWorld(rows, 4)
    pages = await world.pages(limit_bytes=1_000)
    assert rows_of(pages) == expected(rows, {})
    assert [len(page.entries) for page in pages if page.entries] == [1] * 6 + [2]
    assert all(request.scan.bytes_max <= 1_000 for _, request in world.asked)
    assert all(request.scan.rows_max == 1 for _, request in world.asked if not request.scan.bytes_max)


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"start": b"b", "end": b"a"}, "start comes after end"),
        ({"limit": 10_001}, "limit is 10001; the limit is 10000"),
        ({"limit": 0xFFFFFFFF}, "limit is 4294967295"),
        ({"limit_bytes": 1 << 30}, "limit_bytes is 1073741824"),
        ({"prefix": b"k" * 1_025}, "prefix is 1025 bytes long; the limit is 1024"),
        ({"start": b"k" * 2_000}, "start is 2000 bytes"),
        ({"end": b"k" * 2_000}, "end is 2000 bytes"),
        ({"seek": b"k" * 1_026}, "seek, the position of a cursor, is 1026 bytes long; the limit is 1025"),
        ({"keys_only": True, "count_only": True}, "keys_only and count_only are mutually exclusive"),
        ({"skip": 1}, "count_limit and skip need count_only"),
        ({"count_limit": 1}, "count_limit and skip need count_only"),
        ({"count_only": True, "count_limit": 1, "skip": 1}, "count_limit and skip are mutually exclusive"),
        ({"start": b"b", "page_token": token_of(ScanRequest(start=b"b"), b"a")}, "leads outside the range"),
        ({"page_token": token_of(ScanRequest(), b"k" * 1_026)}, "page_token is corrupt"),
        ({"options": gw.ReadOptions(consistency=9)}, "options.consistency has the unknown value 9"),  # type: ignore[arg-type]
        ({"options": gw.ReadOptions(session_revision=3)}, "options.session_revision"),
        ({"ctx": gw.RequestContext(tenant_id="t" * 300)}, "ctx.tenant_id"),
        ({"page_token": b"\x01"}, "page_token is corrupt"),
        ({"page_token": b"\x02abcdefgh"}, "page_token is corrupt"),
    ],
)
async def test_invalid_scans_are_refused_with_a_reason(fields: dict[str, Any], words: str) -> None:
    world = ScanWorld(MANY)
    page = await world.page(**fields)
    assert page.status.code == Status.INVALID_ARGUMENT
    assert words in page.status.message
    assert world.asked == []


async def test_page_tokens_are_scan_specific_and_detect_corruption() -> None:
    world = ScanWorld(MANY)
    token = (await world.page(prefix=b"user:", limit=10)).next_page_token
    for fields in ({"prefix": b"user"}, {"prefix": b"user:", "reverse": True}, {"prefix": b"user:", "end": b"z"}, {}):
        page = await world.page(page_token=token, **fields)
        assert (page.status.code, "from another scan" in page.status.message) == (Status.INVALID_ARGUMENT, True)
    for position in range(len(token)):
        corrupt = token[:position] + bytes((token[position] ^ 0x55,)) + token[position + 1 :]
        assert (await world.page(prefix=b"user:", page_token=corrupt)).status.code == Status.INVALID_ARGUMENT
    page = await world.page(prefix=b"user:", page_token=token, limit=3, keys_only=True)
    assert page.status.code == Status.OK, "how much is asked for may change from page to page"


@pytest.mark.parametrize(
    ("table", "token"),
    [("default", "01830797b5757365723a30303032"), ("t10001", "02efb4265906743130303031757365723a30303032")],
)
async def test_token_of_an_earlier_release_is_valid_only_for_its_table(table: str, token: str) -> None:
    fields: dict[str, Any] = {"prefix": b"user:", "limit": 2}
    world = ScanWorld(MANY, 1, table=table)
    assert (await world.page(**fields)).next_page_token.hex() == token
    page = await world.page(page_token=bytes.fromhex(token), **fields)
    assert [entry.key for entry in page.entries] == [b"user:0002", b"user:0003"]
    page = await ScanWorld(MANY, 1, table="t10002").page(page_token=bytes.fromhex(token), **fields)
    assert page.status.code == Status.INVALID_ARGUMENT and "another table" in page.status.message


async def test_fields_of_a_later_release_are_ignored() -> None:
    fixed_field = b"\xad\x06\x00\x00\x00\x00"
    plan = PagePlan(ScanRequest.FromString(ScanRequest(limit=3).SerializeToString() + fixed_field * 2), 10, 1_000)
    assert plan.piece(1).rows_max == 3


async def test_weak_scans_go_to_any_replica_and_others_to_the_leader() -> None:
    world = ScanWorld(MANY)
    weak = gw.ReadOptions(consistency=gw.EVENTUAL, max_staleness_ms=70)
    for _ in range(6):
        assert (await world.page(options=weak)).status.code == Status.OK
    assert {address for address, _ in world.asked} == {"node-0:1", "node-1:1"}
    assert {request.max_staleness_ms for _, request in world.asked} == {70}
    for options in (gw.ReadOptions(), gw.ReadOptions(consistency=gw.EVENTUAL, read_mode=gw.READ_YOUR_WRITES)):
        world.asked.clear()
        await world.page(options=options)
        assert {address for address, _ in world.asked} == {"node-0:1"}
        assert all(request.read_mode == 0 for _, request in world.asked)


async def test_shard_failure_fails_the_page_and_leaks_nothing() -> None:
    world = ScanWorld(MANY)

    def script(request: Operation) -> Reply | None:
        if request.shard_id == "shard-1":
            return Reply(code=Status.INTERNAL, message="the disk is odd", shard_id="shard-1")
        return None

    world.script = script
    page = await world.page()
    assert (page.status.code, page.status.message) == (Status.INTERNAL, "the disk is odd")
    assert len(page.entries) == 0
    assert world.scanner.bytes_open == world.dispatcher.calls_open == 0


async def test_open_router_calls_reduce_scan_capacity() -> None:
    router = SimpleNamespace(calls_open=lambda: 1_998, bytes_open=lambda: 0)
    fast_path: Any = SimpleNamespace(router=router)
    world = ScanWorld(MANY, shards=3, fast_path=fast_path)
    assert (await world.page()).status.code == Status.RATE_LIMITED and not world.asked
    router.calls_open = lambda: 1_997
    assert (await world.page()).status.code == Status.OK


async def test_corrupt_part_fails_only_its_own_page() -> None:
    world = ScanWorld(MANY)
    world.script = lambda request: (
        Reply(call=request.call, code=Status.OK, value=b"\xff") if request.scan.keys_only else None
    )
    corrupt, whole = await asyncio.gather(
        world.page(limit=10, keys_only=True), world.page(limit=10), return_exceptions=True
    )
    assert isinstance(corrupt, DecodeError)
    assert isinstance(whole, ScanResponse) and len(whole.entries) == 10
    assert (world.dispatcher.calls_open, world.scanner.bytes_open) == (0, 0)


async def test_scan_follows_a_leader_change() -> None:
    world = ScanWorld(MANY)
    reported: set[str] = set()

    def script(request: Operation) -> Reply | None:
        if request.shard_id in reported:
            return None
        reported.add(request.shard_id)
        return Reply(code=Status.NOT_LEADER, leader_hint="node-1:1", shard_id=request.shard_id)

    world.script = script
    assert len((await world.page(limit=500)).entries) > 400
    assert {address for address, _ in world.asked} == {"node-0:1", "node-1:1"}


@pytest.mark.parametrize("said", [(0, 1), (1, 3), (0, 2)])
async def test_persistently_inconsistent_shards_return_unavailable_in_time(said: tuple[int, int]) -> None:
    world = ScanWorld(MANY)
    part = ScanPart(shard_id="shard-0", shard_index=said[0], shard_count=said[1])
    world.script = lambda request: (
        Reply(code=Status.OK, value=part.SerializeToString()) if request.shard_id == "shard-0" else None
    )
    page = await world.page(timeout_ms=300)
    assert code_and_reason(page.status) == (Status.UNAVAILABLE, ErrorReason.RESHARDING)
    assert world.refreshes > 0
    assert world.scanner.bytes_open == 0


async def test_a_shard_that_splits_within_a_page_is_noticed() -> None:
    """Before its one large row is asked for, the shard is split: the row belongs to the other half."""
    key = next(b"%d" % n for n in range(100) if shard_index(b"%d" % n, 2) == 1 and shard_index(b"%d" % n, 4) == 3)
    world = ScanWorld({key: b"x" * 10_000}, 2)

    def script(request: Operation) -> Reply | None:
        if not request.scan.bytes_max and world.classes["shard-1"] == (1, 2):
            world.split("shard-1", 2)
        return None

    world.script = script
    assert rows_of([await world.page(limit_bytes=100)]) == [(key, b"x" * 10_000)]
    assert rows_of(await world.pages(limit_bytes=100)) == [(key, b"x" * 10_000)]


async def test_shard_queried_twice_for_a_page_shows_one_state() -> None:
    large = b"x" * (5 << 20)
    world = ScanWorld({b"k5": large}, shards=1)

    def write_after_the_first_answer(request: Operation) -> None:
        if len(world.asked) == 2:
            world.rows |= {b"k1": b"first", b"k5": b"second"}

    world.script = write_after_the_first_answer
    found = await world.page()
    assert len(world.asked) == 2
    assert [(entry.key, entry.value) for entry in found.entries] == [(b"k1", b"first")], "not the second write alone"
    assert [entry.value for entry in (await world.page(page_token=found.next_page_token)).entries] == [b"second"]


async def test_page_keeps_its_progress_through_expired_rows() -> None:
    """A shard that is asked for its next row alone looks at fewer rows at a time."""
    world = ScanWorld({b"z": b"1"}, shards=1)

    def only_expired_rows(request: Operation) -> Reply:
        rest = b"c" if request.scan.rows_max == 1 else b"m"
        part = ScanPart(shard_count=1, shard_id="shard-0", rest=rest)
        return Reply(code=Status.OK, value=part.SerializeToString())

    world.script = only_expired_rows
    first = await world.page()
    assert not first.entries and len(world.asked) == 2
    await world.page(page_token=first.next_page_token)
    assert world.asked[2][1].scan.start == b"m"


async def test_memory_is_reserved_before_shards_are_queried() -> None:
    world = ScanWorld(MANY, 4, memory_bytes_max=5 << 20)
    reserved = []
    world.script = lambda _: reserved.append(world.scanner.bytes_open)
    pages = await asyncio.gather(*(world.page() for _ in range(3)))
    assert [page.status.code for page in pages] == [Status.OK] * 3
    assert reserved == [4 << 20] * 12


async def test_cancelled_scan_leaks_nothing() -> None:
    world = ScanWorld(MANY)
    world.script = lambda request: Reply(code=Status.UNAVAILABLE)
    running = asyncio.create_task(world.page())
    while not world.asked:  # noqa: ASYNC110 - there is no event for it
        await asyncio.sleep(0)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert world.scanner.bytes_open == world.dispatcher.calls_open == 0


async def test_rates_count_a_page_once() -> None:
    class Once:
        admitted = 0

        def admit(self, request: Any) -> None:
            self.admitted += 1
            if self.admitted > 1:
                raise RateLimited("over its rate", retry_after_ms=70)

    world = ScanWorld(MANY, 8, admission=Once())
    assert (await world.page(ctx=gw.RequestContext(tenant_id="t"))).status.code == Status.OK
    page = await world.page()
    assert (page.status.code, page.status.retry_after_ms) == (Status.RATE_LIMITED, 70)


async def test_missing_shards_or_map_are_reported() -> None:
    world = ScanWorld(MANY)
    world.current = type(world.current)()
    page = await world.page()
    assert code_and_reason(page.status) == (Status.UNAVAILABLE, ErrorReason.NO_SHARDS)
    world.answered = False
    page = await world.page(timeout_ms=200)
    assert code_and_reason(page.status) == (Status.UNAVAILABLE, ErrorReason.NOT_READY)


async def test_scan_waits_for_a_late_map() -> None:
    world = ScanWorld(MANY)
    current, world.current, world.answered = world.current, type(world.current)(), False

    def comes() -> None:
        world.current = current

    world.refresh_soon = comes  # type: ignore[method-assign]
    assert len((await world.page(limit=500)).entries) > 400
