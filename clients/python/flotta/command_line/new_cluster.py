"""The steps that set up a new cluster over the admin API.

`flotta init` and `flotta_admin.bootstrap` share them. `flotta_cluster.tables.first_shards` decides when a step is done.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, Final

from flotta_cluster.permissions import ANONYMOUS
from flotta_cluster.tables.first_shards import awaited_leaders, awaited_nodes, leaders_of, live_nodes

from flotta.errors import UnavailableError

ListOf = Callable[[str], list[Any]]
"""Returns the admin API's list of `nodes` or of `shards`."""

OPERATOR: Final = "operator"
APPLICATION: Final = "app"
ADMIN_SCOPES: Final = {OPERATOR: ("tables", "cluster"), APPLICATION: ("tables",)}
"""By credential, the scopes on which it gets `admin`. An application creates its own tables, indexes and queues."""

Post = Callable[..., Any]
"""Sends a `body` to the admin API, at the parts of a path below `/admin`."""


class NotReadyError(UnavailableError):
    """The admin service has answered, and the cluster is not ready yet. The message says what it waits for."""


def check_nodes(list_of: ListOf, wanted: Collection[str] | int) -> None:
    """Raises NotReadyError until the named nodes, or so many, are ALIVE."""
    if awaited := awaited_nodes(wanted, live_nodes(list_of("nodes"))):
        raise NotReadyError(awaited)


def led_shards(list_of: ListOf) -> list[Any]:
    """The shards of `default`. Raises NotReadyError until each has a leader that is ALIVE."""
    shards = list_of("shards")
    if awaited := awaited_leaders(leaders_of(shards), live_nodes(list_of("nodes"))):
        raise NotReadyError(awaited)
    return shards


def grant_first(post: Post, name: str) -> None:
    for scope in ADMIN_SCOPES[name]:
        post("credentials", name, "grants", body={"scope": scope, "right": "admin"})


def revoke_anonymous(post: Post) -> None:
    """The tables come first, so that an interruption leaves no data open."""
    for scope in ("tables", "cluster"):
        post("credentials", ANONYMOUS, "grants", body={"scope": scope, "right": "none"})
