"""Who may call what: a method without a rule of its own needs the internal token, and no service is forgotten."""

from __future__ import annotations

from typing import Any

import pytest
from flotta_runtime.rpc.server import build_server
from flotta_runtime.rpc.turn_service import Replier, TurnCall
from flotta_runtime.security.method_access import Access, AllowedCaller

from tests.harness.network.grpc_methods import UNARY, service


def test_new_method_is_protected_by_default() -> None:
    assert Access("t").caller_of("/kvdb.kvstore.KVService/DropEverything") is AllowedCaller.CLUSTER


async def test_server_refuses_a_service_without_a_rule() -> None:
    async def answer(request: bytes, context: Any) -> bytes:
        return request

    with pytest.raises(ValueError, match=r"/test\.Bytes/Get has no rule about who may call it"):
        build_server([service({"Get": (UNARY, answer)})], listen="127.0.0.1:0", token="t")


def test_server_refuses_a_turn_service_without_a_rule() -> None:
    class Forgotten:
        paths = ("/test.Bytes/Get",)

        def take(self, calls: list[TurnCall], replier: Replier) -> None: ...
        def ended(self, calls: list[int]) -> None: ...

    with pytest.raises(ValueError, match=r"/test\.Bytes/Get has no rule about who may call it"):
        build_server([], listen="127.0.0.1:0", token="t", turn_services=[Forgotten()])


def test_tokens_must_match_exactly() -> None:
    access = Access("abc")
    assert access.matches("abc")
    assert access.matches(b"abc")
    for wrong in ("ab", "abcd", "", None, "äbc"):
        assert not access.matches(wrong)


def test_both_tokens_are_accepted_during_rotation() -> None:
    access = Access("new", "old")
    assert access.matches("new") and access.matches("old")
    assert not access.matches("newold") and not access.matches("")
    for empty in ((), ("",), ("new", " ")):
        with pytest.raises(ValueError, match="must not be empty"):
            Access(*empty)
