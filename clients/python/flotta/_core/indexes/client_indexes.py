"""What a client remembers about its indexes.

The state belongs to the client, because programs make a new table handle for each request. Threads share it without a
lock: a race only repeats a lookup.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from flotta_proto.kvdb.coordinator_pb2 import IndexDefinition

_SEARCHES_MAX: Final = 1_024
_DEFINITIONS_MAX: Final = 4_096


@dataclass
class DefaultSearch:
    """How far a client has searched the rows under an index's default for one that lacks the field."""

    token: bytes = b""
    pages: int = 0
    due_s: float = 0  # until then, a search that found none still counts


class SeenDefinition(NamedTuple):
    """An index as the last page of a query has described it."""

    parsed: IndexDefinition
    serialised: bytes


@dataclass
class ClientIndexes:
    """A client's searches, the definitions that it has seen, and the choices that it has passed to `create_index`."""

    searches: dict[tuple[object, ...], DefaultSearch] = field(default_factory=dict)
    definitions: dict[tuple[str, str], SeenDefinition] = field(default_factory=dict)  # by table and name
    chosen_defaults: set[tuple[object, ...]] = field(default_factory=set)
    skipping: set[tuple[str, int]] = field(default_factory=set)  # by table and id; the cluster could not store these

    def keep_search(self, subject: tuple[object, ...], search: DefaultSearch) -> None:
        if subject not in self.searches and len(self.searches) >= _SEARCHES_MAX:
            self.searches = {}
        self.searches[subject] = search

    def keep_definition(self, table: str, name: str, serialised: bytes) -> None:
        if len(self.definitions) >= _DEFINITIONS_MAX:
            self.definitions = {}
        self.definitions[table, name] = SeenDefinition(IndexDefinition.FromString(serialised), serialised)

    def as_declared(self, table: str, index: IndexDefinition) -> IndexDefinition:
        """The definition, with `skips_invalid` if only this client knows of that choice."""
        if index.strict or (table, index.id) not in self.skipping:
            return index
        declared = IndexDefinition(skips_invalid=True)
        declared.MergeFrom(index)
        return declared


_CLIENTS: Final[WeakKeyDictionary[object, ClientIndexes]] = WeakKeyDictionary()


def indexes_of(connections: object) -> ClientIndexes:
    return _CLIENTS.get(connections) or _CLIENTS.setdefault(connections, ClientIndexes())
