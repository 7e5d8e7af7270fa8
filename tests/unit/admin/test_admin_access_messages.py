"""How the admin service describes permissions."""

from __future__ import annotations

import pytest
from flotta_admin.console import permission_effects
from flotta_admin.models.credentials import Credential, Grant, GrantRequest
from flotta_admin.operations.credential_commands import KnownCredentials
from flotta_proto.flotta import access_pb2 as pb


def grant(scope: str, right: str, table: str = "", rate: int = 0) -> Grant:
    return Grant.model_validate({"scope": scope, "table": table, "right": right, "rate": rate, "bytes": 0, "keys": 0})


def credential(name: str, *grants: Grant) -> Credential:
    return Credential(name=name, tokens=1, created_ms=1, grants=list(grants), certificates=[])


ALL = "Anonymous clients can fully access all tables"


@pytest.mark.parametrize(
    ("grants", "state", "message", "detail"),
    [
        (None, "warn", ALL, "tokens are not checked"),
        ([grant("tables", "admin")], "warn", ALL, "Anonymous clients can also create tables."),
        ([grant("tables", "admin"), grant("table", "none", "a")], "warn", f"{ALL} except a", "cannot access a"),
        (
            [grant("tables", "admin"), grant("table", "none", "a"), grant("table", "read", "b")],
            *("warn", f"{ALL} except 2", "clients can read b"),
        ),
        ([grant("tables", "none")], "good", "All tables require a token", "the admin key"),
        ([], "good", "All tables require a token", "the admin key"),
        ([grant("tables", "read")], "good", "Anonymous clients can read all tables", "the admin key"),
        (
            [grant("table", "write", "a"), grant("tables", "none")],
            *(
                "warn",
                "Anonymous clients can read and write a",
                "All other tables, including new ones, require a token.",
            ),
        ),
    ],
)
def test_anonymous_permissions_are_described(grants: list[Grant] | None, state: str, message: str, detail: str) -> None:
    anonymous = None if grants is None else credential("anonymous", *grants)
    found = permission_effects.openness(anonymous, is_enforced=anonymous is not None)
    assert (found.state, found.message) == (state, message)
    assert any(detail in text for text in found.details), found.details


CLOSED = credential("anonymous", grant("tables", "none"))


@pytest.mark.parametrize(
    ("name", "order", "known", "title", "effects"),
    [
        (
            "app",
            GrantRequest(table="a", right="write", rate=100),
            [CLOSED, credential("app")],
            "Allow app to read and write a",
            ["The permission changes from none to write.", "Rate limit: 100 requests per second per gateway."],
        ),
        (
            "app",
            GrantRequest(table="a", right="none"),
            [credential("app", grant("tables", "read"))],
            "Revoke access for app to a",
            ["changes from read to none", "anonymous clients can read, write, configure and drop a, so app can too"],
        ),
        (
            "anonymous",
            GrantRequest(table="a", right="none"),
            [credential("app", grant("table", "read", "a")), credential("other")],
            "Revoke access for anonymous clients to a",
            [
                "changes from admin to none",
                "Anonymous clients will lose this permission. app will still have more access to a.",
            ],
        ),
        (
            "anonymous",
            GrantRequest(table="a", right="none"),
            [],
            "Revoke access for anonymous clients to a",
            ["changes from admin to none", "no credential has a higher one on a"],
        ),
        (
            "app",
            GrantRequest(scope="cluster", right="read"),
            [credential("app", grant("cluster", "read"))],
            "Allow app to view the cluster",
            ["is already set"],
        ),
    ],
)
def test_effects_of_a_change_are_described(
    name: str, order: GrantRequest, known: list[Credential], title: str, effects: list[str]
) -> None:
    assert permission_effects.title_of(name, order) == title
    messages = permission_effects.of_grant(
        name, order, known, "none" if CLOSED in known or order.scope == "cluster" else "admin"
    )
    assert len(messages) == len(effects), messages
    assert all(wanted in text for wanted, text in zip(effects, messages, strict=True)), messages


@pytest.mark.parametrize(
    ("holder", "right", "is_named"),
    [("app", "READ", True), ("anonymous", "READ", True), ("app", "NONE", False), ("other", "READ", False)],
)
def test_revoking_all_tables_says_whose_grants_stay(holder: str, right: str, is_named: bool) -> None:
    on_orders = pb.Grant(scope=pb.TABLE, table="t1", right=right)
    state = pb.AccessState(credentials=[pb.Credential(name=holder, grants=[on_orders])])
    known = KnownCredentials(state, {"t1": "orders"})
    caveat = known.revocation_caveat("app", GrantRequest(scope="tables", right="none"))
    assert caveat == (f", except those granted to {holder} by name: see `flotta credential list`" if is_named else "")
    assert known.revocation_caveat("app", GrantRequest(scope="cluster", right="none")) == ""
