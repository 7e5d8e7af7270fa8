"""Describes permissions, and the effect of changing one, in plain words. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

from flotta_cluster.permissions import ANONYMOUS
from flotta_cluster.text_format import count, name_some

from flotta_admin.models.credentials import Credential, Grant, GrantRequest

PERMISSIONS: Final = ("none", "read", "write", "admin")
ON_TABLES: Final = {
    "none": "not use",
    "read": "read",
    "write": "read and write",
    "admin": "read, write, configure and drop",
}
IN_SHORT: Final = ON_TABLES | {"admin": "fully access"}
ON_CLUSTER: Final = {
    "none": "not view the cluster",
    "read": "view the cluster",
    "write": "view the cluster and create namespaces",
    "admin": "view and manage the cluster",
}
LIMITS: Final = (("rate", "requests"), ("bytes", "bytes written"), ("keys", "keys"))
DEFAULT_GRANTS: Final = [
    Grant(scope="cluster", table="", right="read", rate=0, bytes=0, keys=0),
    Grant(scope="tables", table="", right="admin", rate=0, bytes=0, keys=0),
]
"""The default permissions of `anonymous`."""


@dataclass(frozen=True, slots=True)
class Openness:
    """What any client that can reach a gateway may do without a token."""

    state: Literal["good", "warn"]
    message: str
    details: list[str]


def may(grant: Grant | GrantRequest) -> str:
    """What a grant allows, such as `read and write orders`."""
    if grant.scope == "cluster":
        return ON_CLUSTER[grant.right]
    return f"{ON_TABLES[grant.right]} {_what(grant)}"


def limits(grant: Grant | GrantRequest) -> str:
    """A grant's rate limits in words; empty if it has none."""
    rates = [f"{getattr(grant, field):,} {unit}" for field, unit in LIMITS if getattr(grant, field)]
    return f"{', '.join(rates)} per second per gateway" if rates else ""


def permission_on(grants: Sequence[Grant], table: str) -> str:
    """The right on a table. Its own grant counts alone, if there is one."""
    own = next((grant.right for grant in grants if grant.scope == "table" and grant.table == table), None)
    return own or next((grant.right for grant in grants if grant.scope == "tables"), "none")


def openness(anonymous: Credential | None, *, is_enforced: bool) -> Openness:
    """Describe what anonymous clients may do.

    `anonymous`: None if it has the default permissions. `is_enforced`: there is a credential, so tokens are
    checked.
    """
    grants = DEFAULT_GRANTS if anonymous is None else anonymous.grants
    everywhere = next((grant.right for grant in grants if grant.scope == "tables"), "none")
    by_right: dict[str, list[str]] = {}
    for sorted_grant in sorted(grants, key=lambda grant: (PERMISSIONS.index(grant.right), grant.table)):
        if sorted_grant.scope == "table" and sorted_grant.right != everywhere:
            by_right.setdefault(sorted_grant.right, []).append(sorted_grant.table)
    if everywhere != "none":
        others = [name for names in by_right.values() for name in names]
        but = ""
        if others:
            but = f" except {others[0]}" if len(others) == 1 else f" except {len(others)}"
        message = f"Anonymous clients can {IN_SHORT[everywhere]} all tables{but}"
    elif by_right:
        most = max(by_right, key=PERMISSIONS.index)
        message = f"Anonymous clients can {IN_SHORT[most]} {name_some(by_right[most])}"
    else:
        message = "All tables require a token"
    details = [
        f"Anonymous clients cannot access {name_some(names)}."
        if right == "none"
        else f"Anonymous clients can {ON_TABLES[right]} {name_some(names)}."
        for right, names in by_right.items()
    ]
    if everywhere == "none" and by_right:
        details.append("All other tables, including new ones, require a token.")
    if everywhere == "admin":
        details.append("Anonymous clients can also create tables.")
    if not is_enforced:
        details.append("No credentials exist yet, so tokens are not checked: any token is accepted.")
    details.append("This console and the admin API always require the admin key or a token with a cluster permission.")
    writes = any(PERMISSIONS.index(right) > 1 for right in (everywhere, *by_right))
    return Openness("warn" if writes else "good", message, details)


def title_of(name: str, order: GrantRequest) -> str:
    if order.right != "none":
        return f"Allow {'anonymous clients' if name == ANONYMOUS else name} to {may(order)}"
    who = "anonymous clients" if name == ANONYMOUS else name
    return f"Revoke access for {who} to {'the cluster' if order.scope == 'cluster' else _what(order)}"


def of_grant(name: str, order: GrantRequest, credentials: Sequence[Credential], granted_to_all: str) -> list[str]:
    """What a change of a right does. `granted_to_all`: the right that `anonymous` was granted in the same scope."""
    known = next(
        (credential.grants for credential in credentials if credential.name == name),
        DEFAULT_GRANTS if name == ANONYMOUS else [],
    )
    same = next((grant for grant in known if (grant.scope, grant.table) == (order.scope, order.table)), None)
    if same is not None and same.model_dump() == order.model_dump():
        return ["This permission is already set. Nothing will change."]
    before: str = "none" if same is None else same.right
    if same is None and order.scope == "table":
        before = permission_on(known, order.table)
    effects = [
        f"The permission stays {before}."
        if before == order.right
        else f"The permission changes from {before} to {order.right}."
    ]
    if order.right != "none":
        effects.append(f"Rate limit: {limits(order)}." if limits(order) else "There is no rate limit.")
    if name != ANONYMOUS and PERMISSIONS.index(granted_to_all) > PERMISSIONS.index(order.right):
        effects.append(
            f"However, anonymous clients can {ON_TABLES[granted_to_all]} {_what(order)}, so {name} can too. To prevent "
            f"that, change the permissions of {ANONYMOUS}."
        )
    if name == ANONYMOUS and order.scope == "table" and PERMISSIONS.index(order.right) < PERMISSIONS.index(before):
        effects.append(_still(order.table, order.right, credentials))
    return effects


def of_drop(credential: Credential) -> list[str]:
    tokens = count(credential.tokens, "token")
    permissions = count(len(credential.grants), "permission")
    return [
        f"{credential.name} will be deleted, along with its {tokens} and {permissions}.",
        "Clients that use its tokens will be rejected within a second and will need a new token.",
    ]


def _what(grant: Grant | GrantRequest) -> str:
    return grant.table if grant.scope == "table" else "all tables without a per-table permission"


def _still(table: str, right: str, credentials: Sequence[Credential]) -> str:
    """Who can do more with a table than everybody."""
    able = [
        credential.name
        for credential in credentials
        if credential.name != ANONYMOUS
        and PERMISSIONS.index(permission_on(credential.grants, table)) > PERMISSIONS.index(right)
    ]
    if not able:
        return f"Anonymous clients will lose this permission, and no credential has a higher one on {table}."
    return f"Anonymous clients will lose this permission. {name_some(able)} will still have more access to {table}."
