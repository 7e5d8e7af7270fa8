"""The members of an embedded database, as its nodes find each other."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from flotta_embedded.database.layout import FOUNDERS_MAX, MemberRow, encode_members
from flotta_embedded.database.members import MemberList, founder_rows
from flotta_replica.node.group import Founders


def test_removed_member_stays_reachable_while_its_vote_is_needed() -> None:
    founders = Founders((("a", "h:1"), ("b", "h:2")), "a")
    rows, number = founder_rows(founders), FOUNDERS_MAX + 1
    record = {"row": encode_members({**rows, "c": MemberRow(number, "h:3", "store")}, number)}
    machine: Any = SimpleNamespace(kept_row=lambda key: record["row"])
    members = MemberList(founders)
    members.attach(machine)
    assert members.address(number) == "h:3"
    record["row"] = encode_members(rows, number)
    assert sorted(members.rows()) == ["a", "b"]
    assert (members.name(number), members.address(number)) == ("c", "h:3")
    assert members.address(number + 1) is None
