"""Which gateway of the source is asked, and what is known about a request that got no answer."""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock

import grpc
import grpc.aio
import pytest
from flotta_cluster.errors import KvCode, OtherCluster, PermissionDenied, ServiceError, Unauthenticated, Unavailable
from flotta_cluster.grpc_errors import grpc_code, trailers
from flotta_gateway.core.mirror_failures import SourceLost
from flotta_gateway.mirrors.replication.source_client import SourceClient
from flotta_gateway.mirrors.replication.table_sources import SourceId, SourceToken
from flotta_gateway.settings import GatewaySettings
from flotta_proto.flotta.mirror_pb2 import AskRequest, AskResponse, DescribeResponse
from flotta_proto.flotta.storage_pb2 import PUT, Operation, Reply
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_runtime.config.settings_load import SettingsError, load_settings
from pydantic import SecretStr

from tests.harness.manual_clock import ManualClock

UNREACHED = "unreached"
Answer = str | grpc.StatusCode | ServiceError | object


class SourceGateway:
    """A channel, and the gateway at its end: it answers always the same."""

    def __init__(self, answer: Answer) -> None:
        self.answer = answer
        self.seen: list[tuple[str, Any, tuple[tuple[str, str], ...]]] = []

    @property
    def grpc(self) -> SourceGateway:
        return self

    async def reach(self, timeout_s: float) -> None:
        assert 0 < timeout_s <= 2
        if self.answer == UNREACHED:
            raise Unavailable("it cannot be reached: refused")

    def unary_unary(self, path: str, *_: object, **__: object) -> Callable[..., Any]:
        async def call(request: Any, timeout: float, metadata: tuple[tuple[str, str], ...]) -> Any:
            assert timeout > 0
            self.seen.append((path, request, metadata))
            if isinstance(self.answer, grpc.StatusCode):
                raise grpc.aio.AioRpcError(self.answer, details="broken")
            if isinstance(self.answer, ServiceError):
                trailing = grpc.aio.Metadata(*trailers(self.answer))
                code, text = grpc_code(self.answer), self.answer.message
                raise grpc.aio.AioRpcError(code, trailing_metadata=trailing, details=text)
            return self.answer

        return call


def source(*answers: Answer, token: str = "") -> tuple[SourceClient, list[SourceGateway]]:
    gateways = {f"gateway-{number}:1": SourceGateway(answer) for number, answer in enumerate(answers)}
    client = SourceClient(tuple(gateways), lambda address: cast("Any", gateways[address]), lambda: token, ManualClock())
    return client, list(gateways.values())


WRITTEN = AskResponse(reply=Reply(code=Status.OK, version=7))


async def put(client: SourceClient) -> Reply:
    return await client.ask(SourceId("rome", "t10001"), 3, Operation(kind=PUT, key=b"k"), 5_000)


async def test_request_carries_its_cluster_id_and_token() -> None:
    client, (gateway,) = source(WRITTEN, token="secret")
    assert await put(client) == WRITTEN.reply
    path, request, metadata = gateway.seen[0]
    assert path == "/flotta.mirror.v1.Sources/Ask"
    assert request == AskRequest(table_id="t10001", shard_index=3, request=Operation(kind=PUT, key=b"k"))
    assert metadata == (("x-flotta-cluster", "rome"), ("authorization", "Bearer secret"))


@pytest.mark.parametrize(
    "refusal", [UNREACHED, Unavailable("it stops"), OtherCluster("of another cluster"), grpc.StatusCode.UNIMPLEMENTED]
)
async def test_definite_failure_is_retried_at_the_next_gateway(refusal: Answer) -> None:
    client, (first, second) = source(refusal, WRITTEN)
    assert await put(client) == WRITTEN.reply
    assert await put(client) == WRITTEN.reply
    assert (len(first.seen), len(second.seen)) == (0 if refusal == UNREACHED else 1, 2)


@pytest.mark.parametrize("code", [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED])
async def test_write_in_doubt_is_not_sent_to_another_gateway(code: grpc.StatusCode) -> None:
    client, (_, second) = source(code, WRITTEN)
    with pytest.raises(SourceLost, match="gateway-0:1") as caught:
        await put(client)
    assert caught.value.was_sent and not second.seen
    assert await put(client) == WRITTEN.reply  # the next request goes there


async def test_overloaded_gateway_gets_no_further_requests() -> None:
    full = AskResponse(reply=Reply(code=Status.RATE_LIMITED))
    client, (first, second) = source(full, WRITTEN)
    assert [(await put(client)).code for _ in range(3)] == [Status.RATE_LIMITED, Status.OK, Status.OK]
    assert (len(first.seen), len(second.seen)) == (1, 2)


async def test_request_that_no_gateway_accepts_fails_as_unsent() -> None:
    client, _ = source(UNREACHED, Unavailable("it stops"))
    with pytest.raises(SourceLost, match="no gateway of the source accepts requests: gateway-1:1: it stops") as caught:
        await put(client)
    assert not caught.value.was_sent


async def test_expired_request_is_not_sent() -> None:
    client, (gateway,) = source(WRITTEN)
    with pytest.raises(SourceLost) as caught:
        await client.ask(SourceId("rome", "t10001"), 0, Operation(kind=PUT), 0)
    assert not caught.value.was_sent and not gateway.seen


@pytest.mark.parametrize("error", [Unauthenticated("the token is not known"), PermissionDenied("no right")])
async def test_refused_credential_causes_no_failover(error: ServiceError) -> None:
    client, (_, second) = source(error, WRITTEN)
    reply = await put(client)
    assert (reply.code, reply.message) == (KvCode.PERMISSION_DENIED, error.message)
    assert not second.seen
    with pytest.raises(type(error)):
        await client.describe([SourceId("rome", "t1")], 5_000)


async def test_tables_are_described_without_naming_a_cluster() -> None:
    client, (gateway,) = source(DescribeResponse(cluster_id="rome"))
    assert (await client.describe([SourceId("rome", "t1")], 5_000)).cluster_id == "rome"
    assert gateway.seen[0][2] == ()


def settings(**given: Any) -> GatewaySettings:
    return GatewaySettings(internal_token=SecretStr("t"), **given)


async def test_replaced_token_is_loaded_unless_corrupt(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("first\n")
    token = SourceToken(settings(mirror_source="a:1", mirror_token_file=file))
    file.write_text("second\n")
    assert token() == "first"
    await token.reload()
    assert token() == "second"
    file.write_text("")
    await token.reload()
    assert token() == "second"
    assert "mirror_token_file" in token.notices()["mirror-token-rejected"]
    file.write_text("third\n")
    await token.reload()
    assert (token(), token.notices()) == ("third", {})


async def test_token_file_is_not_read_on_the_event_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "token"
    file.write_text("first")
    token = SourceToken(settings(mirror_source="a:1", mirror_token_file=file))
    monkeypatch.setattr("flotta_gateway.settings.secret_in", lambda path: threading.current_thread().name)
    await token.reload()
    assert token() not in ("first", threading.current_thread().name)


@pytest.mark.parametrize(
    ("given", "sentence"),
    [
        ({"mirror_source": "a"}, "'a' has no port"),
        ({"mirror_source": "a:1,a:1"}, "contains a value twice"),
        ({"mirror_source": "a:1", "mirror_tables": ""}, "at least 1 item"),
        ({"mirror_token": "x"}, "mirror_source is missing: mirror_token has no effect without it"),
        ({"mirror_source_kind": "armada"}, "mirror_source is missing: mirror_source_kind has no effect without it"),
        ({"mirror_source": "a:1", "mirror_source_kind": "etcd"}, "'flotta' or 'armada'"),
        ({"mirror_source": "a:1", "mirror_source_kind": "armada", "mirror_token": "x"}, "mirror_token has no effect"),
        ({"mirror_source": "a:1", "mirror_token": "ü"}, "mirror_token must be printable ASCII"),
        ({"mirror_source": "a:1", "mirror_token_file": "/nowhere"}, "mirror_token_file /nowhere cannot be read"),
        ({"mirror_source": "a:1", "mirror_tls_ca_file": "/nowhere"}, "mirror_tls_ca_file /nowhere cannot be read"),
        ({"mirror_source": "a:1", "mirror_tls_server_name": "b"}, "mirror_tls_ca_file is missing"),
        ({"mirror_source": "a:1", "mirror_tls_cert_file": "/nowhere"}, "mirror_tls_ca_file is missing"),
    ],
)
def test_settings_that_cannot_work_are_refused(given: dict[str, Any], sentence: str) -> None:
    with pytest.raises(ValueError, match=sentence):
        settings(**given)


def test_table_names_may_contain_wildcards() -> None:
    chosen = settings(mirror_source="a:1", mirror_tables="orders,ns/*,*[1]")
    assert [name for name in ("orders", "orders2", "ns/app", "a[1]", "a1") if chosen.mirrors_table(name)] == [
        *("orders", "ns/app", "a[1]")
    ]
    assert not chosen.mirrors_all
    assert not settings(mirror_source="a:1", mirror_source_kind="armada").mirrors_table("ns/app")
    assert settings(mirror_source="a:1").mirrors_all and not settings().mirrors_all


@pytest.mark.parametrize(
    ("flags", "sentence"),
    [
        (
            ("--mirror-source", "a:1", "--mirror-tables", ","),
            "mirror_tables is empty: set at least 1 value, or omit it (from flag --mirror-tables)",
        ),
        (
            ("--mirror-source", "127.0.0.1:99999"),
            "mirror_source: '127.0.0.1:99999' has a bad port; a port is a number from 1 to 65535 "
            "(from flag --mirror-source)",
        ),
        (
            ("--mirror-keep", "7s"),
            "mirror_keep: must be 0 or at least 1m, not 7s (from flag --mirror-keep)",
        ),
    ],
)
def test_wrong_flags_are_explained(flags: tuple[str, ...], sentence: str) -> None:
    with pytest.raises(SettingsError) as caught:
        load_settings(GatewaySettings, flags, {"KVDB_INTERNAL_GRPC_TOKEN": "t"})
    assert str(caught.value) == sentence


async def test_certificate_for_another_name_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    client, (gateway,) = source(WRITTEN)
    details = "Custom verification check failed with error: UNAUTHENTICATED: Hostname Verification Check failed."
    monkeypatch.setattr(gateway, "reach", AsyncMock(side_effect=Unavailable(details)))
    with pytest.raises(SourceLost, match=r"gateway-0:1 has a certificate for another name: .*--extra-name"):
        await put(client)
