"""The members of an embedded database, as its nodes find each other."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from flotta_embedded.database.layout import FOUNDERS_MAX, MemberRow, encode_members
from flotta_embedded.database.members import MemberList, founder_rows, port_to_bind
from flotta_replica.node.group import Founders
from flotta_runtime.network.listening import all_interfaces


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


def test_node_binds_all_interfaces_only_for_a_name_or_a_foreign_address(monkeypatch: pytest.MonkeyPatch) -> None:
    assert port_to_bind("localhost:7431") == "localhost:7431"
    assert port_to_bind("db1:7431") == all_interfaces("db1:7431")
    assert port_to_bind("192.0.2.77:7431") == "0.0.0.0:7431"
    # The only address that every machine has stands in for that of a network interface.
    monkeypatch.setattr("flotta_embedded.database.members.is_loopback", lambda host: False)
    assert port_to_bind("127.0.0.1:7431") == "127.0.0.1:7431"
