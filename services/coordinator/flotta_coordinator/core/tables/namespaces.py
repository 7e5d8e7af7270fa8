"""Namespaces of Primatomic's clients: tables with one shard that belong to one credential, or to everybody.

Example: the credential `billing` creates the namespace `app`. That is the table `ns/app`, which clients without a token
may neither read nor write.
"""

from __future__ import annotations

from flotta_cluster.permissions import ALL_TABLES, CLUSTER, Right
from flotta_cluster.tables.namespaces import namespace_name_fault, table_of_namespace

from flotta_coordinator.core import checks
from flotta_coordinator.core.commands.table_commands import CreateNamespace
from flotta_coordinator.core.draft import Draft
from flotta_coordinator.core.results import Applied, CommandRefused, RejectCode
from flotta_coordinator.core.state import Table
from flotta_coordinator.core.tables.table_grants import give
from flotta_coordinator.core.tables.table_transitions import check_free, check_not_mirrored, check_table_limit, create


def create_namespace(draft: Draft, command: CreateNamespace) -> Applied:
    """Create a namespace for `owner`. A namespace that exists stays as it is, and the reply is a success if the owner
    may write there. A caller that may neither create a namespace nor read this one cannot learn whether it exists."""
    if fault := namespace_name_fault(command.name):
        raise checks.invalid("namespace", fault)
    name = table_of_namespace(command.name)
    owner = draft.credential(command.owner) if command.owner else draft.anonymous()
    if owner is None:
        raise checks.not_found("owner", f"there is no credential {checks.shown(command.owner)}")
    known = draft.base.table_named(name)
    anonymous = draft.anonymous()

    def permission_on(scope: str) -> int:
        return max(owner.permission_on(scope), anonymous.granted_on(scope))

    right = permission_on(known.table_id) if known is not None else Right.NONE
    if right >= Right.WRITE or (command.shared and known is not None):
        return draft.finish(f"namespace {command.name} already exists")
    may_create = command.shared or permission_on(CLUSTER) >= Right.WRITE or permission_on(ALL_TABLES) >= Right.ADMIN
    if right < Right.READ and not may_create:
        text = f"namespace: {owner.name} needs write permission on the cluster, or admin on all tables, to create one"
        raise CommandRefused(RejectCode.PERMISSION_DENIED, "namespace", text)
    if known is not None:
        raise checks.already_exists("namespace", f"{checks.shown(command.name)} belongs to another credential")
    check_free(draft.base, [name])
    check_not_mirrored(draft.base, name)
    check_table_limit(draft)
    table = Table(name, 1, command.replication_factor, number=draft.new_table_number())
    if command.owner:
        give(draft, owner, table.table_id, Right.ADMIN)
        give(draft, draft.anonymous(), table.table_id, Right.NONE)
        draft.log_access("credential-granted/owner", owner.name, namespace=command.name)
    create(draft, table, draft.base.former.version_of(name), avoid=command.avoid)
    return draft.finish(f"namespace {command.name} is created")
