"""The source of mirrors restarts, splits, merges, moves replicas and drops tables while the link is cut, and overwrites
every row. In the end it starts from disks that were copied at some instant, and reuses the ids of its lost tables.

It also forgets its changes, so only the ids of its terms and tables can show what has happened. What must hold:

- Without a rollback, the mirrors continue without an operator.
- After a rollback, they ask for one, and every row stays in place, also in shards that have lost nothing.
- Every row that a mirror had is still readable in its cluster, unless a change of the source has replaced it. That
  also holds after the operator has accepted the rollback.

Half of the seeds continue with `ledger.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from unittest import mock

from flotta_cluster.hashing import DEFAULT_TABLE
from flotta_gateway.mirrors.replication.local_shard import Landed, LocalShard
from flotta_proto.flotta.mirror_pb2 import Step
from flotta_sim.checkers import LivenessViolation, SafetyViolation
from flotta_sim.clock import US_PER_MS, stream
from flotta_sim.muted_logs import muted_logs

from tests.harness.sim.result import RunResult
from tests.simulation.calm_cluster import CalmCluster, small
from tests.simulation.mirrors.mirrored_sites import KEYS, Sites
from tests.simulation.worlds.cluster.sites.mirrored import difference, quick_mirrors
from tests.simulation.worlds.cluster.world import ClusterWorld
from tests.simulation.worlds.rollbacks.ledger import Ledger
from tests.simulation.worlds.rollbacks.source import SHARD_COUNTS, STAGES, Source, settled_shards

WATCH_MS = 5_000  # how long a mirror that has stopped must keep its rows; more than it outlives a dropped source
YOUNG, SCRATCH, DROPPED = "young", "scratch", "dropped"

Values = dict[bytes, bytes]


@contextmanager
def _keys_of_applied_changes() -> Iterator[set[bytes]]:
    """The keys that mirrors change as their source did, and not by a copy. An answer may be under way when the link is
    cut, and a new shard may still have its changes when it returns."""
    keys: set[bytes] = set()
    take = LocalShard.take

    async def note_and_take(shard: LocalShard, step: Step) -> Landed:
        if step.before.whole:
            keys.update(row.key for row in step.rows)
        return await take(shard, step)

    with mock.patch.object(LocalShard, "take", note_and_take):
        yield keys


class RollbackWorld:
    def __init__(self, cluster: ClusterWorld) -> None:
        self._cluster = cluster
        calm = CalmCluster(cluster)
        self._sites = Sites(calm)
        self._rng = stream(cluster.world.seed, "rollbacks/steps")
        self._source = Source(calm, self._sites, self._rng)
        self._count = cluster.world.transcript.count
        self._stopped_node: Any = None

    def run(self) -> None:
        self._cluster.start_without_load()
        self._sites.begin()
        self._source.put(KEYS)
        self._until_equal()
        for _ in range(self._rng.randint(1, 2)):
            self._outage()
        if self._rng.random() < 0.3:
            self._drop_a_table()
        self._rollback()
        ledger_rng = stream(self._cluster.world.seed, "rollbacks/ledger")
        if ledger_rng.random() < 0.5:
            Ledger(self._sites, self._source, ledger_rng).run()

    def _outage(self) -> None:
        self._change_some_rows(self._rng.choice((self._source.put, self._source.delete)))
        self._until_equal()
        before = self._values(DEFAULT_TABLE)
        self._sites.cut()
        self._source.has_restarted = False
        with _keys_of_applied_changes() as changed:
            self._change_source(self._rng.randint(2, 4))
            self._until_equal()
        self._check_readable(DEFAULT_TABLE, {key: value for key, value in before.items() if key not in changed})
        self._count("outages_survived")

    def _drop_a_table(self) -> None:
        """The source's own drop is mirrored, also if another table takes the name."""
        before = self._fill(DROPPED)
        self._sites.cut()
        self._source.drop(DROPPED)
        after: Values = {}
        if self._rng.random() < 0.5:
            self._source.create(DROPPED)
            self._source.put_value(KEYS[0], before[KEYS[0]], DROPPED)
            after = {KEYS[0]: before[KEYS[0]]}
        self._cluster.world.network.heal()
        self._until(lambda: self._values(DROPPED) == after, "the drop is not mirrored")
        if [self._sites.values_of(table) for table in self._sites.kept(DROPPED)] != [before]:
            raise SafetyViolation(f"the mirror has not kept {DROPPED} whole")
        self._count("tables_kept")

    def _rollback(self) -> None:
        source = self._source
        disks = self._copy_disks()
        young = self._fill(YOUNG) if self._rng.random() < 0.6 else {}
        young_id = source.table_id(YOUNG)
        self._until_equal()
        is_deletion = self._rng.random() < 0.5
        self._change_some_rows(source.delete if is_deletion else source.put)
        self._until_equal()
        self._count("lost_deletions" if is_deletion else "lost_puts")
        if stream(self._cluster.world.seed, "rollbacks/last change").random() < 0.4:
            source.reshard()  # after a merge, the mirror knows no last change
            self._until_equal()
            self._count("reshards_before_rollbacks")
        before = self._values(DEFAULT_TABLE)
        revision = max(replica.applied_revision() for node in self._cluster.storages for replica in node.table)
        self._sites.cut()
        source.restart_site(disks)
        source.finish_reshard()
        if young:
            self._reuse_id(young_id)
        self._pass_revision(revision)
        self._change_source(self._rng.randint(0, 2))
        self._check_stopped(before, young)
        self._accept_rollback()
        self._check_readable(DEFAULT_TABLE, before)
        self._check_readable(YOUNG, young)

    def _copy_disks(self) -> dict[Any, Any]:
        """At some instant of what the source is doing. It then finishes that."""
        source = self._source
        activities = (self._rest, self._be_resharding, self._be_resharding, self._be_creating, self._be_restarting)
        self._rng.choice((*activities, self._be_splitting_without_a_node))()
        scheduler = self._cluster.world.scheduler
        scheduler.run_until(scheduler.now_us + self._rng.randrange(self._rng.choice((1, 30, 1_500)) * US_PER_MS))
        disks = self._sites.disks()
        if self._stopped_node is not None:
            self._stopped_node.start()
        source.finish_reshard()
        if self._rng.random() < 0.25:
            source.reshard()
        return disks

    def _rest(self) -> None:
        pass

    def _be_resharding(self) -> None:
        self._count("disks_from_reshards", self._source.begin_reshard())

    def _be_creating(self) -> None:
        self._source.begin_creation(YOUNG)
        self._count("disks_from_creations")

    def _be_restarting(self) -> None:
        self._source.restart_site()
        self._count("disks_from_restarts")

    def _be_splitting_without_a_node(self) -> None:
        """The split stays open for as long as the node is down."""
        source = self._source
        if source.shards > 2:
            return
        if self._cluster.profile.factor == 3:
            self._stopped_node = source.stop_a_node()
        self._count("disks_from_splits", source.reshard_until(2 * source.shards, STAGES[0]))

    def _reuse_id(self, young_id: str) -> None:
        """Unless the older disks have the young table, the next table is likely to get its id."""
        source = self._source
        if source.table_id(YOUNG):
            return
        name = self._rng.choice((SCRATCH, SCRATCH, YOUNG))
        source.create(name)
        self._count("ids_reused", source.table_id(name) == young_id)
        source.put(KEYS[:2], name)
        if self._rng.random() < 0.7:
            source.drop(name)

    def _change_source(self, steps: int) -> None:
        """The link returns when no row and no change is left that the mirror knows."""
        source = self._source
        for _ in range(steps):
            self._rng.choice((*[source.restart] * 2, *[source.reshard] * 3, source.move_replicas))()
            source.put(self._rng.sample(KEYS, self._rng.randrange(len(KEYS))))
        source.put(KEYS)
        self._sites.heal()
        if self._rng.random() < 0.3:
            self._restart_mirror_gateways()

    def _restart_mirror_gateways(self) -> None:
        """Probably in the middle of a copy."""
        self._cluster.pass_ms(self._rng.randrange(3_000))
        for gateway in self._sites.paris.world.gateways:
            gateway.on_crash = None
            gateway.crash(power=True, why="restart")
            gateway.start()

    def _change_some_rows(self, change: Callable[[list[bytes]], object]) -> None:
        """Few enough that other shards have no change."""
        change(self._rng.sample(KEYS, self._rng.randint(1, 3)))

    def _pass_revision(self, revision: int) -> None:
        """Write until no shard gives the rollback away by its revision."""
        for key in KEYS:
            while self._source.put_value(key, b"again") <= revision:
                pass

    def _fill(self, name: str) -> Values:
        """Create a table with some rows, and return them once they are mirrored."""
        self._source.create(name)
        self._source.put(KEYS[:4], name)
        self._until(lambda: len(self._values(name)) == 4, f"{name} is not mirrored")
        return self._values(name)

    # -- what the mirrors show ------------------------------------------------------------------------------------

    def _check_stopped(self, before: Values, young: Values) -> None:
        def check_rows() -> None:
            rows = self._values(DEFAULT_TABLE)
            has_leaders = bool(settled_shards(self._sites.paris.world.map_rules.newest))
            if changed := [key for key in KEYS if rows.get(key) != before.get(key) and (key in rows or has_leaders)]:
                raise SafetyViolation(f"the mirror took {changed} from a source that has lost changes")
            if young and self._values(YOUNG) != young:
                raise SafetyViolation(f"the mirror has given up {YOUNG}, whose rows the source has lost")

        def has_stopped() -> bool:
            check_rows()
            return self._problems().keys() >= {DEFAULT_TABLE, *([YOUNG] if young else [])}

        self._until(has_stopped, "the mirrors have not stopped")
        self._cluster.pass_ms(WATCH_MS)
        check_rows()

    def _accept_rollback(self) -> None:
        """The operator requests new copies of the tables that the source has."""
        self._sites.order_copy()
        if YOUNG in self._problems() and self._source.table_id(YOUNG):
            self._sites.paris.world.map_rules.overruled.add(YOUNG)
            self._sites.order_copy(YOUNG)
            self._until(lambda: len(self._values(YOUNG)) < 4, f"{YOUNG} is not copied again")
        self._until(lambda: self._values(DEFAULT_TABLE) == self._source.last_values, "the mirror is not copied again")

    def _check_readable(self, name: str, before: Values) -> None:
        """Each of these rows is in the mirror, or in one of its kept tables."""
        tables = [self._values(name), *map(self._sites.values_of, self._sites.kept(name))]
        if gone := [key for key, value in before.items() if all(table.get(key) != value for table in tables)]:
            raise SafetyViolation(f"the mirror {name} has removed {gone} without keeping them")
        self._count("rows_kept", sum(tables[0].get(key) != value for key, value in before.items()))

    def _values(self, name: str) -> Values:
        return self._sites.values_of(self._sites.table(name))

    def _problems(self) -> dict[str, str]:
        """Those that need an operator, by the mirror's name."""
        return {status.name: status.problem for status in self._sites.statuses() if status.only_unsafe}

    def _until(self, holds: Callable[[], bool], failure: str) -> None:
        self._cluster.pass_until(lambda: "" if holds() else f"the mirrors report {self._sites.statuses()}", failure)

    def _until_equal(self) -> None:
        """Also until the mirror has completed its copy, because equal rows may be left from the one before."""

        def trouble() -> str:
            if problems := self._problems():
                raise LivenessViolation(f"a mirror has stopped without a rollback: {problems}")
            if not any(status.whole for status in self._sites.statuses() if status.name == DEFAULT_TABLE):
                return "it is copying"
            return difference(self._cluster, self._sites.paris.world)

        self._cluster.pass_until(trouble, "the mirror is not equal")


def run_rollbacks(seed: int, echo: Callable[[str], None] | None = None) -> RunResult:
    """Run one seed to its end, or to the step that broke something."""
    rng = stream(seed, "rollbacks/shape")
    nodes, factor = rng.choice(((1, 1), (2, 1), (2, 1), (3, 3)))
    profile = replace(small(shards=rng.choice(SHARD_COUNTS), nodes=nodes), seed=seed, factor=factor)
    with muted_logs(), quick_mirrors(seed):
        cluster = ClusterWorld(profile, echo)
        return cluster.run_to_result(RollbackWorld(cluster).run)
