"""Says in plain words who may do what, and what a change of a right does. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

from flotta_cluster.permissions import ANONYMOUS
from flotta_cluster.wording import count, name_some

from flotta_admin.models.credentials import Credential, Grant, GrantRequest

RIGHTS: Final = ("none", "read", "write", "admin")
ON_TABLES: Final = {
    "none": "not use",
    "read": "read",
    "write": "read and write",
    "admin": "read, write, configure and drop",
}
IN_SHORT: Final = ON_TABLES | {"admin": "do everything with"}
ON_CLUSTER: Final = {
    "none": "not see the cluster",
    "read": "see the cluster",
    "write": "see the cluster and create namespaces",
    "admin": "see and change the cluster",
}
LIMITS: Final = (("rate", "requests"), ("bytes", "bytes written"), ("keys", "keys"))
AT_FIRST: Final = [
    Grant(scope="cluster", table="", right="read", rate=0, bytes=0, keys=0),
    Grant(scope="tables", table="", right="admin", rate=0, bytes=0, keys=0),
]
"""The rights of `anonymous` until somebody changes them."""


@dataclass(frozen=True, slots=True)
class Openness:
    """What everybody may do who reaches a gateway, without a token."""

    state: Literal["good", "warn"]
    message: str
    details: list[str]


def may(grant: Grant | GrantRequest) -> str:
    """`read and write orders`."""
    if grant.scope == "cluster":
        return ON_CLUSTER[grant.right]
    return f"{ON_TABLES[grant.right]} {_what(grant)}"


def limits(grant: Grant | GrantRequest) -> str:
    """`100 requests a second`; empty: there is no limit."""
    found = [f"{getattr(grant, field):,} {unit}" for field, unit in LIMITS if getattr(grant, field)]
    return f"{', '.join(found)} a second at each gateway" if found else ""


def grants_of_anonymous(credentials: Sequence[Credential]) -> list[Grant]:
    return next((one.grants for one in credentials if one.name == ANONYMOUS), AT_FIRST)


def right_on(grants: Sequence[Grant], table: str) -> str:
    """The right on a table. Its own grant counts alone, if there is one."""
    own = next((one.right for one in grants if one.scope == "table" and one.table == table), None)
    return own or next((one.right for one in grants if one.scope == "tables"), "none")


def openness(anonymous: Credential | None, *, is_enforced: bool) -> Openness:
    """`anonymous`: None if nobody has changed its rights. `is_enforced`: there is a credential, so tokens are
    checked."""
    grants = AT_FIRST if anonymous is None else anonymous.grants
    everywhere = next((one.right for one in grants if one.scope == "tables"), "none")
    by_right: dict[str, list[str]] = {}
    for one in sorted(grants, key=lambda grant: (RIGHTS.index(grant.right), grant.table)):
        if one.scope == "table" and one.right != everywhere:
            by_right.setdefault(one.right, []).append(one.table)
    if everywhere != "none":
        others = [name for names in by_right.values() for name in names]
        but = "" if not others else f" but {others[0]}" if len(others) == 1 else f" but {len(others)}"
        message = f"Without a token, everybody may {IN_SHORT[everywhere]} all tables{but}"
    elif by_right:
        most = max(by_right, key=RIGHTS.index)
        message = f"Without a token, everybody may {IN_SHORT[most]} {name_some(by_right[most])}"
    else:
        message = "Nobody may use a table without a token"
    details = [
        f"Without a token nobody may use {name_some(names)}."
        if right == "none"
        else f"Without a token everybody may {ON_TABLES[right]} {name_some(names)}."
        for right, names in by_right.items()
    ]
    if everywhere == "none" and by_right:
        details.append("All other tables, also new ones, need a token.")
    if everywhere == "admin":
        details.append("Everybody may also create tables.")
    if not is_enforced:
        details.append("There is no credential yet, so tokens are not checked: any text passes for one.")
    details.append("This console and the admin API always need the admin key, or a token with a right on the cluster.")
    writes = any(RIGHTS.index(right) > 1 for right in (everywhere, *by_right))
    return Openness("warn" if writes else "good", message, details)


def title_of(name: str, order: GrantRequest) -> str:
    if order.right != "none":
        return f"Let {'everybody, without a token,' if name == ANONYMOUS else name} {may(order)}"
    who = "everybody without a token" if name == ANONYMOUS else name
    return f"Revoke the right of {who} on {'the cluster' if order.scope == 'cluster' else _what(order)}"


def of_grant(name: str, order: GrantRequest, credentials: Sequence[Credential]) -> list[str]:
    """What a change of a right does."""
    known = next((one.grants for one in credentials if one.name == name), AT_FIRST if name == ANONYMOUS else [])
    same = next((one for one in known if (one.scope, one.table) == (order.scope, order.table)), None)
    if same is not None and same.model_dump() == order.model_dump():
        return ["It is so already: nothing will change."]
    before: str = "none" if same is None else same.right
    if same is None and order.scope == "table":
        before = right_on(known, order.table)
    found = [
        f"The right stays {before}." if before == order.right else f"The right changes from {before} to {order.right}."
    ]
    if order.right != "none":
        found.append(f"Limit: {limits(order)}." if limits(order) else "There is no limit to how much.")
    if name != ANONYMOUS and order.scope != "cluster":
        theirs = grants_of_anonymous(credentials)
        given = right_on(theirs, order.table)
        if RIGHTS.index(given) > RIGHTS.index(order.right):
            found.append(
                f"But everybody may {ON_TABLES[given]} {_what(order)} without a token, and so may {name}. To end that, "
                f"change the rights of {ANONYMOUS}."
            )
    if name == ANONYMOUS and order.scope == "table" and RIGHTS.index(order.right) < RIGHTS.index(before):
        found.append(_still(order.table, order.right, credentials))
    return found


def of_drop(one: Credential) -> list[str]:
    if one.name == ANONYMOUS:
        return [
            "The rights of whoever shows no token become what they were at first.",
            "Everybody who reaches a gateway may then read, write, create and drop all tables.",
        ]
    tokens = count(one.tokens, "token")
    return [
        f"{one.name} is deleted with its {tokens} and {count(len(one.grants), 'right')}.",
        "Programs and people that show its token are refused within a second, and have to be given another one.",
    ]


def _what(grant: Grant | GrantRequest) -> str:
    return grant.table if grant.scope == "table" else "all tables without a right of their own"


def _still(table: str, right: str, credentials: Sequence[Credential]) -> str:
    """Who can do more with a table than everybody."""
    able = [
        one.name
        for one in credentials
        if one.name != ANONYMOUS and RIGHTS.index(right_on(one.grants, table)) > RIGHTS.index(right)
    ]
    if not able:
        return f"Programs without a token lose this right, and no credential has a greater one on {table}."
    return f"Programs without a token lose this right. {name_some(able)} may still do more with {table}."
