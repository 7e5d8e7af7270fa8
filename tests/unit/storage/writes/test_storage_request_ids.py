"""Request ids on their way from a source's shard to its mirror."""

from __future__ import annotations

from typing import Any

import pytest
from flotta_cluster.hashing import shard_index
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.mirror_pb2 import RequestIds
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica import dedup
from flotta_storage.core.dedup import SKEW_MS, WINDOW_MS
from flotta_storage.mirrors import request_ids

from tests.unit.storage.handler_setup import put
from tests.unit.storage.mirror_node import Node
from tests.unit.storage.mirror_support import first_page


def new_source() -> Node:
    return Node(copy=0, bytes_max=4 << 20)


def new_mirror(**limits: Any) -> Node:
    node = Node(**limits)
    node.progress(first_page())
    return node


def export(source: Node, cursor: bytes = b"") -> RequestIds:
    (reply,) = source.run(pb.Operation(kind=pb.EXPORT_IDS, value=cursor))
    assert (reply.code, source.budget.bytes) == (Status.OK, 0)
    return RequestIds.FromString(reply.value)


def load(mirror: Node, page: RequestIds) -> pb.Reply:
    (reply,) = mirror.run(pb.Operation(kind=pb.IMPORT_IDS, value=page.SerializeToString()))
    assert mirror.budget.bytes == 0
    return reply


def stored(node: Node, prefix: bytes) -> int:
    return len(list(node.machine.view().scan(prefix, prefix + b"\xff")))


def test_a_cursor_misses_no_id_that_is_recorded_later(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not even one of the same millisecond whose key sorts first."""
    monkeypatch.setattr(request_ids, "PAGE_RECORDS", 2)
    source = new_source()
    source.run(*(put(key, request_id="id") for key in (b"x", b"y", b"z")))
    first = export(source)
    last = export(source, first.next)
    assert ([record.key for record in (*first.records, *last.records)], first.more, last.more) == (
        [b"x", b"y", b"z"],
        True,
        False,
    )
    source.run(put(b"a", request_id="id"))
    assert export(source, last.next).records[0].key == b"a"


@pytest.mark.parametrize("ahead_ms", [0, 3_600_000])
def test_an_id_keeps_its_age_whatever_the_clocks_show(ahead_ms: int) -> None:
    source, mirror = new_source(), new_mirror()
    mirror.clock.advance(ahead_ms)
    (first,) = source.run(put(request_id="id"))
    source.clock.advance(WINDOW_MS - 1_000)
    mirror.clock.advance(WINDOW_MS - 1_000)
    assert load(mirror, export(source)).code == Status.OK
    mirror.promote()
    mirror.clock.advance(999)
    (retry,) = mirror.run(put(request_id="id"))
    assert (retry.duplicate, retry.version) == (True, first.version)
    mirror.clock.advance(1)
    assert not mirror.run(put(request_id="id"))[0].duplicate


def test_an_id_is_kept_while_its_own_time_is_acceptable() -> None:
    """The source's clock is five minutes ahead."""
    source, mirror = new_source(), new_mirror()
    source.clock.advance(300_000)
    request_id = f"flotta:{source.clock.wall_ms()}:x"
    source.run(put(request_id=request_id))
    load(mirror, export(source))
    mirror.promote()
    mirror.clock.advance(300_000 + WINDOW_MS - SKEW_MS - 1)
    assert mirror.run(put(request_id=request_id))[0].duplicate


def test_a_page_may_come_twice_but_not_after_the_promotion() -> None:
    source, mirror = new_source(), new_mirror()
    source.run(put(request_id="id"))
    page = export(source)
    for _ in range(2):
        assert load(mirror, page).code == Status.OK
        mirror.clock.advance(5)
    assert stored(mirror, dedup.ROWS) == stored(mirror, dedup.EXPIRY) == 1
    mirror.promote()
    page.records[0].key = b"late"
    assert load(mirror, page).code == Status.OK
    late = request_ids.import_payload(mirror.clock.wall_ms(), 1, page.SerializeToString())
    mirror.groups.propose_many_with(100, [late], lambda _: None, 1_000)  # it was on its way through the log
    assert stored(mirror, dedup.ROWS) == 1


def test_a_shard_takes_only_the_ids_of_its_own_keys() -> None:
    source, mirror = new_source(), new_mirror(shard_count=2)
    keys = [b"%d" % number for number in range(9)]
    source.run(*(put(key, request_id="id") for key in keys))
    page = export(source)
    assert load(mirror, page).code == Status.UNAVAILABLE, "the source has another number of shards"
    page.shard_count = 2
    assert load(mirror, page).code == Status.OK
    assert stored(mirror, dedup.ROWS) == sum(not shard_index(key, 2) for key in keys)


def test_import_waits_for_disk_space_and_the_first_step() -> None:
    source, mirror, unbegun = new_source(), new_mirror(), Node()
    source.run(put(request_id="id"))
    mirror.handler.no_puts = "the disk is full"
    assert load(mirror, export(source)).code == Status.RATE_LIMITED
    assert load(unbegun, export(source)).code == Status.UNAVAILABLE and not unbegun.groups.proposals


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("request_id", b""),
        ("request_id", bytes(257)),
        ("key", bytes(1_025)),
        ("fingerprint", b"short"),
        ("outcome", b"\x01"),
        ("outcome", b"\x09" + bytes(16)),
        ("outcome", b"\x05" + bytes(16)),
    ],
    ids=range(7),
)
def test_a_malformed_record_is_refused(field: str, value: bytes) -> None:
    source, mirror = new_source(), new_mirror()
    source.run(put(request_id="id"))
    page = export(source)
    setattr(page.records[0], field, value)
    reply = load(mirror, page)
    assert (reply.code, reply.message) == (Status.INVALID_ARGUMENT, "records[0] is not the record of a request id")


def test_the_outcome_of_a_transaction_never_answers_a_put() -> None:
    source, mirror = new_source(), new_mirror()
    source.run(put(request_id="id"))
    page = export(source)
    page.records[0].outcome += b"results"
    load(mirror, page)
    mirror.promote()
    assert mirror.run(put(request_id="id"))[0].code == Status.INVALID_ARGUMENT
