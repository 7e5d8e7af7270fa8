"""Logs the rules of tables in the shards that this node leads (`core/logged_rule.py`), and reports those for which a
command of the coordinators waits."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final

from flotta_cluster.features import Feature
from flotta_cluster.hashing import table_of
from flotta_consensus.api import Committed, Outcome
from flotta_consensus.groups import Groups
from flotta_proto.flotta.cluster_pb2 import NodeHeartbeatResponse, RuleReport

from flotta_storage.core.logged_rule import LoggedRule, is_due, restrictions_of, rule_payload
from flotta_storage.node_parts import NodeParts
from flotta_storage.replicas.replica_table import Replica

TIMEOUT_MS: Final = 5_000
AWAITED_BEATS: Final = 2  # a node is DEAD only after many more missed heartbeats


class RuleLog:
    """Proposes `kv.rule` entries. Each heartbeat retries those that have failed.

    `on_logged` is called when there is something new to report.
    """

    def __init__(self, parts: NodeParts, groups: Groups, on_logged: Callable[[], None]) -> None:
        self._parts = parts
        self._model = parts.model
        self._groups = groups
        self._on_logged = on_logged
        self._requested: Mapping[str, int] = {}  # map versions, by table id
        self._proposing: set[int] = set()  # groups
        self._sent_ms = 0  # of the last heartbeat
        self._model.awaited_until_ms = 0

    def begin_heartbeat(self) -> list[RuleReport]:
        """The reports for a heartbeat that is about to be sent."""
        self._sent_ms = self._groups.now_ms()
        self._propose_due()
        reports = []
        for replica in self._led() if self._requested else ():
            state = replica.state()
            if state is not None and state.table in self._requested:
                version = replica.logged_rule().map_version
                reports.append(RuleReport(group_id=replica.group, shard_count=state.shard_count, map_version=version))
        return reports

    def heartbeat_accepted(self, answer: NodeHeartbeatResponse) -> None:
        model = self._model
        was_awaited = self._groups.now_ms() < model.awaited_until_ms
        node_id = self._parts.directory.identity.node_id
        if was_awaited or (model.version >= answer.map_version and not model.is_dead(node_id)):
            model.awaited_until_ms = self._sent_ms + AWAITED_BEATS * self._parts.settings.heartbeat_ms
        self._requested = dict(answer.awaited_rules)
        if self._requested:
            self._propose_due()

    def _led(self) -> Iterator[Replica]:
        return filter(None, map(self._parts.replicas.of_group, self._groups.led()))

    def _propose_due(self) -> None:
        for replica in list(self._led()):
            if replica.group not in self._proposing and (rule := self._due_rule(replica)) is not None:
                self._proposing.add(replica.group)
                decided = partial(self._decided, replica.group)
                self._groups.propose_many_with(replica.group, [rule_payload(rule)], decided, TIMEOUT_MS)

    def _due_rule(self, replica: Replica) -> LoggedRule | None:
        """After the first entry the replicas' levels do not count: one that is down must not keep an outdated rule."""
        model = self._model
        table_id = table_of(replica.shard_id)
        logged = replica.logged_rule()
        known = LoggedRule(model.rules_known_version, restrictions_of(model.rules.get(table_id)))
        if not is_due(logged, known, self._requested.get(table_id, 0)):
            return None
        if logged.map_version or replica.level(self._parts.levels) >= Feature.LOGGED_RULES.level:
            return known
        return None

    def _decided(self, group: int, outcomes: list[Outcome]) -> None:
        self._proposing.discard(group)
        if self._requested and isinstance(outcomes[0], Committed):
            self._on_logged()
