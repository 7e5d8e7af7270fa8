"""Console sign-in codes, and the encrypted values that browsers store."""

from __future__ import annotations

from typing import cast

import pytest
from flotta_admin.cluster.coordinator import CoordinatorClient
from flotta_admin.operations.seals import Seals
from flotta_admin.operations.sign_in_codes import SignInCodes
from flotta_cluster.errors import Timeout, Unavailable
from flotta_runtime.security.unused_codes import CODES_MAX, UnusedCodes

from tests.harness.manual_clock import ManualClock

MINUTE_MS = 60_000


class Leader:
    """The leading coordinator, as admin services reach it. `loses_replies`: it acts, and the caller times out."""

    def __init__(self) -> None:
        self.unused = UnusedCodes()
        self.loses_replies = False

    async def add_console_code(self, code_id: str) -> None:
        self.unused.add(code_id)
        if self.loses_replies:
            raise Timeout("no reply")

    async def redeem_console_code(self, code_id: str) -> bool:
        redeemed = self.unused.redeem(code_id)
        if self.loses_replies:
            raise Unavailable("no reply")
        return redeemed


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def seals(clock: ManualClock) -> Seals:
    return Seals("key", "token", clock)


@pytest.fixture
def leader() -> Leader:
    return Leader()


def service(leader: Leader, clock: ManualClock, key: str = "key", token: str = "token") -> SignInCodes:
    return SignInCodes(Seals(key, token, clock), cast("CoordinatorClient", leader), clock)


@pytest.fixture
def codes(leader: Leader, clock: ManualClock) -> SignInCodes:
    return service(leader, clock)


async def test_code_is_single_use_and_expires_after_a_minute(codes: SignInCodes, clock: ManualClock) -> None:
    first, second, third = [await codes.issue() for _ in range(3)]
    assert await codes.redeem(first) == ""
    assert await codes.redeem(first) is None
    clock.advance(MINUTE_MS)
    assert await codes.redeem(second) == ""
    clock.advance(1_000)
    assert await codes.redeem(third) is None


async def test_code_can_be_issued_for_a_token_holder(codes: SignInCodes) -> None:
    code = await codes.issue("flotta_x")
    assert "flotta_x" not in code
    assert [await codes.redeem(code), await codes.redeem(code)] == ["flotta_x", None]


async def test_tampered_code_is_invalid(codes: SignInCodes) -> None:
    for code in (await codes.issue(), await codes.issue("flotta_x")):
        for place in range(0, len(code), 7):
            other = "0" if code[place] != "0" else "1"
            assert await codes.redeem(code[:place] + other + code[place + 1 :]) is None
        for wrong in ("", "é", code[:25], code[:51] + "=", code + "="):
            assert await codes.redeem(wrong) is None
        assert await codes.redeem(code) is not None


async def test_clock_change_does_not_extend_code_lifetime(codes: SignInCodes, clock: ManualClock) -> None:
    used, unused = await codes.issue(), await codes.issue()
    assert await codes.redeem(used) == ""
    clock.jump_wall(2 * MINUTE_MS)
    assert await codes.redeem(await codes.issue()) == ""
    clock.jump_wall(-2 * MINUTE_MS)
    assert await codes.redeem(used) is None
    clock.jump_wall(-2 * MINUTE_MS)
    assert await codes.redeem(unused) is None


async def test_services_with_other_secrets_refuse_a_code(leader: Leader, clock: ManualClock) -> None:
    code = await service(leader, clock).issue()
    assert await service(leader, clock, key="other").redeem(code) is None
    assert await service(leader, clock, token="other").redeem(code) is None
    assert await service(leader, clock).redeem(code) == ""


async def test_without_a_leader_codes_work_only_at_their_issuer(
    codes: SignInCodes, leader: Leader, clock: ManualClock
) -> None:
    earlier, other = await codes.issue(), service(leader, clock)
    leader.loses_replies = True
    first, second = await codes.issue(), await codes.issue()
    assert [await codes.redeem(first), await codes.redeem(first)] == ["", None]
    with pytest.raises(Unavailable):
        await codes.redeem(earlier)
    leader.loses_replies = False
    assert [await other.redeem(code) for code in (earlier, first, second)] == [None] * 3
    assert await codes.redeem(second) == ""


async def test_only_the_newest_codes_are_kept(codes: SignInCodes) -> None:
    issued = [await codes.issue() for _ in range(CODES_MAX + 1)]
    assert [await codes.redeem(code) for code in issued] == [None] + [""] * CODES_MAX


def test_sealed_text_is_bound_to_its_purpose_and_cluster(seals: Seals, clock: ManualClock) -> None:
    notice = seals.seal("notice", '[true, ""]')
    assert seals.open("notice", notice, 60) == '[true, ""]'
    assert seals.open("sign-in", notice, 60) is None
    assert Seals("other", "token", clock).open("notice", notice, 60) is None
    assert [seals.open("notice", wrong, 60) for wrong in ("", "é", notice[:-4])] == [None] * 3
    clock.advance(61_000)
    assert seals.open("notice", notice, 60) is None
