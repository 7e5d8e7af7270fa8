"""Grants when tables are created, dropped and replaced.

Example: clients without a token may not use `orders`, and the credential `search` may read every table but `orders`. If
`orders` is dropped and created again, both limits hold for the new table. Permissions that exceeded those on other
tables end with the old one.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from flotta_cluster.permissions import ALL_TABLES, ANONYMOUS, CLUSTER, Right

from flotta_coordinator.core.commands.copy_commands import RestoredTable
from flotta_coordinator.core.credentials import Credential, Grant, SavedLimit, is_closed
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.state import Table

FORMER_MAX: Final = 1_000  # limits on dropped tables that each credential keeps


def close(draft: Draft, table_ids: Iterable[str]) -> None:
    """Set the table option by which storage nodes know that clients without a token may not write these tables."""
    anonymous = draft.anonymous()
    for table_id in table_ids:
        table = draft.tables.get(table_id) or draft.base.tables.get(table_id)
        closed = is_closed(anonymous, table_id)
        if table is not None and table.options.closed != closed:
            draft.put_table(replace(table, options=replace(table.options, closed=closed)))


def give(draft: Draft, known: Credential, table_id: str, right: Right) -> None:
    """Grant a right on a table for which the credential has no grant yet."""
    grants = (*known.grants, Grant(table_id, right))
    draft.put_credential(replace(known, grants=tuple(sorted(grants, key=lambda grant: grant.scope))))


def lower(draft: Draft, known: Credential, table_id: str, most: Right) -> bool:
    """Reduce the credential's right on a table to `most`, keeping its rate limits. Returns whether it had more."""
    if known.permission_on(table_id) <= most:
        return False
    _set_right(draft, known, table_id, most)
    return True


def _set_right(draft: Draft, known: Credential, table_id: str, right: int) -> None:
    living = {ALL_TABLES, CLUSTER, *draft.base.tables, *draft.tables}
    grants = {grant.scope: grant for grant in known.grants if grant.scope in living}
    earlier = grants.get(table_id) or grants.get(ALL_TABLES) or Grant(table_id, Right.NONE)
    grants[table_id] = replace(earlier, scope=table_id, right=int(right), derived=_is_derived(draft, known, table_id))
    draft.put_credential(replace(known, grants=tuple(grants[scope] for scope in sorted(grants))))


def _is_derived(draft: Draft, known: Credential, table_id: str) -> bool:
    """Whether the credential's permission on a table comes from its grant for all tables."""
    own = known.grant_for(table_id)
    return draft.derives_grants and (own is None or own.derived)


def with_derived_lowered(known: Credential) -> Credential:
    """The credential with no derived grant above its grant for all tables."""
    most = known.permission_on(ALL_TABLES)
    grants = (
        replace(grant, right=min(grant.right, most)) if grant.derived and grant.scope != CLUSTER else grant
        for grant in known.grants
    )
    return replace(known, grants=tuple(grants))


def apply_saved_limits(draft: Draft, name: str) -> None:
    """Limit a credential on restored tables to what its namesake in their backup could do.

    A limit becomes a grant only once the grant for all tables reaches it, because until then it would add a permission.
    An operator's grant for the table replaces it.
    """
    for table in draft.base.tables.values():
        limit = next((limit for limit in table.saved_limits if limit.credential == name), None)
        known = draft.credential(name)
        if limit is None or known is None:
            continue
        if _is_derived(draft, known, table.table_id):
            if known.permission_on(table.table_id) < limit.right:
                continue
            _set_right(draft, known, table.table_id, limit.right)
            draft.log_access("credential-granted/restored", name, table=table.name)
        draft.put_table(replace(table, saved_limits=tuple(other for other in table.saved_limits if other != limit)))


def copy_grants(draft: Draft, old_id: str, new_id: str) -> None:
    """Grant everything on a new table that was granted on the table that it replaces. The old grants stay, since
    gateways may know the old table for a moment longer."""
    for name in draft.credentials():
        known = draft.credential(name)
        there = {grant.scope: grant for grant in known.grants} if known is not None else {}
        if known is not None and old_id in there:
            there[new_id] = replace(there[old_id], scope=new_id)
            living = {ALL_TABLES, CLUSTER, new_id, *draft.base.tables}
            draft.put_credential(
                replace(known, grants=tuple(there[scope] for scope in sorted(there) if scope in living))
            )


def limit_kept_tables(draft: Draft, credential_name: str, table: Table, most: int) -> None:
    """Apply a credential's permission on a table to the kept tables of its name, where that is not more than they
    allow. They get a grant of their own, so that a later one for all tables does not open them."""
    name = table.stands_for or table.name
    for kept in draft.base.tables.values():
        if kept.kept is None or kept.kept.name != name or kept.dropping:
            continue
        known = draft.anonymous() if credential_name == ANONYMOUS else draft.credential(credential_name)
        if known is not None:
            _set_right(draft, known, kept.table_id, min(most, known.permission_on(kept.table_id)))
            close(draft, [kept.table_id])


def keep_limits_of_name(draft: Draft, table: Table) -> None:
    """Keep the limits of a table that is dropped. Credentials with fewer permissions on it than on others get no more
    on the next table with its name. A grant that limits only rates ends with the table."""
    name = table.stands_for or table.name
    if table.stands_for and draft.base.table_named(name) is not None:
        return
    for known in _all(draft):
        left = [grant for grant in known.former if grant.scope != name]
        own = next((grant for grant in known.grants if grant.scope == table.table_id), None)
        if own is not None and own.right < (
            Right.ADMIN if known.name == ANONYMOUS else known.permission_on(ALL_TABLES)
        ):
            left.append(replace(own, scope=name))
        _keep_former(draft, known, left)


def apply_limits_of_name(draft: Draft, table: Table) -> Table:
    """Apply the limits that were kept for the table's name. Returns the table as storage nodes must know it."""
    name = table.stands_for or table.name
    limited = [known for known in _all(draft) if known.former]
    living = {ALL_TABLES, CLUSTER, *draft.base.tables} if limited else set()
    if table.restoring is not None:  # older commands drop the grants of other new tables, and a command never changes
        living |= draft.tables.keys()
    for known in limited:
        former_grant = next((grant for grant in known.former if grant.scope == name), None)
        if former_grant is not None:
            right = min(former_grant.right, known.permission_on(ALL_TABLES))  # no more than on any new table
            limit = replace(former_grant, scope=table.table_id, right=right, derived=draft.derives_grants)
            there = {table.table_id: limit}
            there |= {current.scope: current for current in known.grants if current.scope in living}
            # Another table with this name may still be created before a staged table gets it.
            left = [grant for grant in known.former if grant is not former_grant or table.stands_for]
            _keep_former(draft, replace(known, grants=tuple(there[scope] for scope in sorted(there))), left)
    closed = is_closed(draft.anonymous(), table.table_id)
    return replace(table, options=replace(table.options, closed=closed))


def limit_restored_table(draft: Draft, table_id: str, copied: RestoredTable) -> None:
    """Limit the permissions on a table that a restore just created to those on the saved table, as far as they are
    known. A credential with a grant of its own for the saved table gets that grant for the new one, too. If the grant
    has changed since the backup, the lesser permission counts.

    If it is unknown who could use the saved table, clients without a token may use the copy only in a cluster without
    any credentials, where all tables are open.
    """
    saved = {saved_grant.credential: saved_grant for saved_grant in copied.grants or ()}
    living = {ALL_TABLES, CLUSTER, *draft.base.tables, *draft.tables}
    for known in _all(draft):
        now = known.permission_on(table_id)
        limits = [grant for grant in known.grants if grant.scope == table_id]
        if known.name in saved:
            copied_grant = saved[known.name]
            limits.append(Grant(table_id, copied_grant.right, copied_grant.rate, copied_grant.bytes, copied_grant.keys))
        if copied.source_id:  # the saved table is of this cluster
            limits += _of_source(draft, known, copied)
        elif copied.grants is None and known.name == ANONYMOUS and draft.base.credentials:
            limits.append(Grant(table_id, Right.NONE))
        if known.name == ANONYMOUS:
            limits.append(Grant(table_id, now))
        if all(replace(grant, scope=table_id, derived=False) == Grant(table_id, now) for grant in limits):
            continue
        least = Grant(
            *(table_id, min(grant.right for grant in limits)),
            rate=min((grant.rate for grant in limits if grant.rate), default=0),
            bytes=min((grant.bytes for grant in limits if grant.bytes), default=0),
            keys=min((grant.keys for grant in limits if grant.keys), default=0),
            derived=_is_derived(draft, known, table_id) and (known.name == ANONYMOUS or known.name not in saved),
        )
        there = {grant.scope: grant for grant in known.grants if grant.scope in living} | {table_id: least}
        draft.put_credential(replace(known, grants=tuple(there[scope] for scope in sorted(there))))
        draft.log_access("credential-granted/restored", known.name, table=copied.name)
    if draft.derives_grants:
        absent = saved.keys() - draft.credentials().keys() - {ANONYMOUS}
        limited = (name for name in sorted(absent) if saved[name].right < Right.ADMIN)
        if saved_limits := tuple(SavedLimit(name, saved[name].right) for name in limited):
            table = draft.tables.get(table_id) or draft.base.tables[table_id]
            draft.put_table(replace(table, saved_limits=saved_limits))
    close(draft, [table_id])


def _of_source(draft: Draft, known: Credential, copied: RestoredTable) -> list[Grant]:
    """Grants on the saved table now. If it was dropped: the limits that were kept for its name."""
    if copied.source_id in draft.base.tables:
        own = [grant for grant in known.grants if grant.scope == copied.source_id]
        return own or [Grant(copied.source_id, known.permission_on(ALL_TABLES))]
    return [grant for grant in known.former if grant.scope == copied.saved_name]


def _all(draft: Draft) -> list[Credential]:
    return [draft.anonymous(), *(credential for name, credential in draft.credentials().items() if name != ANONYMOUS)]


def _keep_former(draft: Draft, known: Credential, former: list[Grant]) -> None:
    changed = replace(known, former=tuple(former[-FORMER_MAX:]))
    if changed != (draft.anonymous() if known.name == ANONYMOUS else draft.credential(known.name)):
        draft.put_credential(changed)
