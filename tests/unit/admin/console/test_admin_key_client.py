"""Requests of the console to gateways that answer late, wrongly or not at all."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest
from flotta_admin.cluster import key_client
from flotta_admin.cluster.key_client import KeyClient
from flotta_cluster.error_info import ErrorReason
from flotta_cluster.errors import (
    InvalidArgument,
    PermissionDenied,
    Timeout,
    Unauthenticated,
    Unavailable,
    VersionMismatch,
)
from flotta_proto.flotta.gateways_pb2 import Gateway, GatewayList
from flotta_proto.flotta.tables_pb2 import CreateWithOptionsRequest
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.rpc.server import dialer

from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.refusals import has_reason, refused_for
from tests.harness.refusals import refusal_transcript as refusal_transcript


class Coordinators:
    """Know these gateways, until they are silent."""

    def __init__(self, *addresses: str) -> None:
        self.addresses = addresses
        self.are_silent = False

    async def gateways(self) -> GatewayList:
        if self.are_silent:
            raise Unavailable("no coordinator leads")
        return GatewayList(gateways=[Gateway(address=one) for one in self.addresses])


class Site:
    """Two gateways of one cluster with the table `t`, whose answers `rows.script` decides."""

    def __init__(self, first: FakeGateway, second: FakeGateway) -> None:
        self.gateways = first, second
        self.coordinators = Coordinators(first.address, second.address)
        self.client = KeyClient(self.coordinators, dialer(None, None))  # type: ignore[arg-type]
        assert first.tables is not None
        self.rows: FakeGateway = first.tables.rows["t"]


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    first, second = FakeGateway(), FakeGateway()
    second.tables = first.tables
    assert first.tables is not None
    await first.tables.CreateWithOptions(CreateWithOptionsRequest(table={"name": "t"}), None)
    async with _running(first), _running(second):
        found = Site(first, second)
        yield found
        await found.client.close()


@asynccontextmanager
async def _running(gateway: FakeGateway) -> AsyncIterator[None]:
    await gateway.start()
    yield
    await gateway.kill()


async def test_write_is_applied_once_despite_a_lost_reply(site: Site) -> None:
    site.rows.script = [grpc.StatusCode.UNAVAILABLE]
    await site.client.put("", "t", b"k", b"v", 0, 0)
    assert [site.rows.version, len(site.rows.seen)] == [1, 2]
    row = await site.client.get("", "t", b"k")
    assert row is not None
    assert (row.value, row.version) == (b"v", 1)


async def test_write_with_unknown_outcome_is_reported_as_such(site: Site) -> None:
    for later in (grpc.StatusCode.UNAVAILABLE, Status(code=Status.PERMISSION_DENIED, message="revoked meanwhile")):
        site.rows.script = [grpc.StatusCode.UNAVAILABLE, later]
        with pytest.raises(Timeout, match="Check the key before you retry"):
            await site.client.put("", "t", b"k", b"v", 0, site.rows.version)


async def test_hung_gateway_is_tried_last_afterwards(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_client, "ATTEMPT_S", 2.0)
    site.rows.script = ["hang"]
    assert await site.client.get("", "t", b"k") is None
    site.coordinators.are_silent = True  # the gateways are known
    await site.gateways[0].kill()
    assert await site.client.get("", "t", b"k") is None


async def test_request_fails_if_no_gateway_responds(site: Site) -> None:
    for gateway in site.gateways:
        await gateway.kill()
    with pytest.raises(Unavailable, match="No gateway is responding", check=has_reason(ErrorReason.NODE_UNREACHABLE)):
        await site.client.get("", "t", b"k")
    empty = KeyClient(Coordinators(), dialer(None, None))  # type: ignore[arg-type]
    with refused_for(ErrorReason.TOO_FEW_NODES, Unavailable):
        await empty.tables("")


@pytest.mark.parametrize(
    ("said", "error"),
    [
        (Status(code=Status.VERSION_MISMATCH, message="another"), VersionMismatch),
        (Status(code=Status.PERMISSION_DENIED, message="lacks write"), PermissionDenied),
        (Unauthenticated("not known"), Unauthenticated),
        (Status(code=Status.RATE_LIMITED, message="busy"), Unavailable),
        (Status(code=Status.TIMEOUT, message="late"), Timeout),
    ],
)
async def test_refusals_are_distinguished(site: Site, said: Any, error: type[Exception]) -> None:
    site.rows.script = [said]
    with pytest.raises(error):
        await site.client.delete("", "t", b"k", 7)


async def test_pages_are_filled_up(site: Site) -> None:
    for number in range(7):
        await site.client.put("", "t", b"k%d" % number, b"v", 0, 0)
    site.rows.page_rows = 2
    rows, token = await site.client.page("", "t", b"k", 5, b"")
    assert [row.key for row in rows] == [b"k0", b"k1", b"k2", b"k3", b"k4"]
    rows, token = await site.client.page("", "t", b"k", 5, token)
    assert ([row.key for row in rows], token) == ([b"k5", b"k6"], b"")


async def test_refusal_keeps_the_names_of_the_gateways_fields(site: Site) -> None:
    site.rows.script = [Status(code=Status.INVALID_ARGUMENT, message="page_token is corrupt")]
    with pytest.raises(InvalidArgument, match=r"^page_token is corrupt$"):
        await site.client.page("", "t", b"k", 5, b"")


async def test_failed_read_reports_no_change_in_doubt(site: Site) -> None:
    site.rows.script = [Status(code=Status.INTERNAL, message="broken")]
    with pytest.raises(Timeout, match=r"^broken$"):
        await site.client.get("", "t", b"k")


async def test_writes_to_a_missing_key_conflict(site: Site) -> None:
    with pytest.raises(VersionMismatch):
        await site.client.put("", "t", b"k", b"v", 0, 7)
    with pytest.raises(VersionMismatch):
        await site.client.delete("", "t", b"k", 7)
