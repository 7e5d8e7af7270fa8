"""A table with several shards, indexes and transactions loses one write, and its source keeps writing. What must hold:

- The whole mirror stays as it was: the rows of every shard, and its indexes. It forwards no write.
- That also holds after the mirror's own cluster has restarted, even from disks that do not know of the stop.
- It resumes without an operator once the source has its right disks, and so does a mirror with older disks of its own.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from flotta_proto.flotta import kv_tables_pb2
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.flotta.mirror_pb2 import PromoteMirrorRequest
from flotta_proto.kvdb import gateway_pb2 as kv
from flotta_sim.checkers import SafetyViolation

from tests.simulation.mirrors.mirrored_sites import KEYS, Sites
from tests.simulation.worlds.rollbacks.source import SHARD_COUNTS, Source

LEDGER = "ledger"
WATCH_MS = 3_000  # several rounds of the mirror's gateways

Values = dict[bytes, bytes]


class Ledger:
    def __init__(self, sites: Sites, source: Source, rng: random.Random) -> None:
        self._sites = sites
        self._source = source
        self._rng = rng
        self._cluster = sites.rome.world
        self._count = self._cluster.world.transcript.count
        self._shards = rng.choice(SHARD_COUNTS)
        self._rows: Values = {}  # of the source, on the disks that it has now
        self._indexes: set[str] = set()
        self._mirror_disks: dict[Any, Any] = {}  # from just before the rollback of the source

    def run(self) -> None:
        self._source.create(LEDGER, self._shards)
        self._create_index("early")
        self._commit(KEYS)
        self._until_equal()
        if self._rng.random() < 0.3:
            self._roll_the_mirror_back()
        older_disks = self._sites.disks()
        if self._rng.random() < 0.5:
            self._create_index("late")
            self._count("lost_indexes")
        self._commit([self._rng.choice(KEYS)])
        self._until_equal()
        right_rows = dict(self._rows)
        right_disks = self._roll_the_source_back(older_disks)
        self._check_stop(right_rows)
        self._count("tables_stopped_whole", self._shards > 1)
        if self._rng.random() < 0.6:
            self._resume(right_disks, right_rows)
        else:
            self._promote(right_rows)

    # -- the source -----------------------------------------------------------------------------------------------

    def _create_index(self, name: str) -> None:
        self._source.create_index(LEDGER, name, unique=self._shards == 1)
        self._indexes.add(name)

    def _commit(self, keys: list[bytes], deleted: tuple[bytes, ...] = ()) -> None:
        puts = {key: b'{"n":%d}' % self._rng.getrandbits(48) for key in keys}
        self._source.commit(LEDGER, puts, deleted)
        self._rows = {key: value for key, value in (self._rows | puts).items() if key not in deleted}

    def _keep_writing(self) -> None:
        keys = self._rng.sample(KEYS, len(KEYS))
        first_deleted = self._rng.randrange(len(KEYS))
        self._commit(keys[:first_deleted], tuple(keys[first_deleted:]))

    def _roll_the_source_back(self, disks: dict[Any, Any]) -> dict[Any, Any]:
        """Returns the right disks. With a cut link, each shard has changes before the mirror has seen any of them."""
        self._cluster.pass_ms(WATCH_MS)
        self._mirror_disks = self._sites.disks(self._sites.paris.world)
        is_cut = self._rng.random() < 0.7
        if is_cut:
            self._sites.cut()
        right_disks = self._sites.disks()
        self._source.restart_site(disks)
        self._keep_writing()
        self._cluster.world.network.heal()
        return right_disks

    # -- the mirror -----------------------------------------------------------------------------------------------

    def _roll_the_mirror_back(self) -> None:
        disks = self._sites.disks(self._sites.paris.world)
        self._commit(self._rng.sample(KEYS, 3))
        self._until_equal()
        self._sites.restart_paris(disks)
        self._commit(self._rng.sample(KEYS, 3))
        self._until_equal()
        self._count("mirrors_rolled_back")

    def _check_stop(self, rows: Values) -> None:
        def has_stopped() -> bool:
            self._check_unchanged(rows)
            return bool(self._table().mirror.rolled_back)

        self._until(has_stopped, f"{LEDGER} has not stopped")
        if self._rng.random() < 0.4:
            is_older = self._rng.random() < 0.6
            self._sites.restart_paris(self._mirror_disks if is_older else None)
            self._until(lambda: self._values() == rows, "the mirror has not come back with its rows")
            self._until(has_stopped, f"{LEDGER} has not stopped again")
            self._count("mirrors_rolled_back", is_older)
        self._keep_writing()
        self._cluster.pass_ms(WATCH_MS)
        self._check_unchanged(rows)
        self._check_nothing_is_forwarded()

    def _check_unchanged(self, rows: Values) -> None:
        now = self._values()
        if changed := sorted(key for key in now.keys() | rows.keys() if now.get(key) != rows.get(key)):
            raise SafetyViolation(f"the mirror {LEDGER} took {changed} from a source that has lost a write")
        if self._index_names() != self._indexes:
            raise SafetyViolation(f"the mirror {LEDGER} took its indexes from a source that has lost a write")

    def _check_nothing_is_forwarded(self) -> None:
        gateways = self._sites.paris.world.gateways
        for key in KEYS:
            request = kv_tables_pb2.PutRequest(table=LEDGER, put=kv.PutRequest(key=key, value=b'{"n":0}'))
            answer = self._sites.rome.call(KvStub, "Put", request, address=self._rng.choice(gateways).address)
            if answer.status.code != kv.Status.PRECONDITION_FAILED:
                raise SafetyViolation(f"the stopped mirror {LEDGER} has not refused a write: {answer.status}")

    def _resume(self, disks: dict[Any, Any], rows: Values) -> None:
        self._source.restart_site(disks)
        self._rows = rows
        self._keep_writing()
        self._until_equal()
        self._count("mirrors_resumed")

    def _promote(self, rows: Values) -> None:
        self._cluster.pass_ms(6_000)  # until the coordinators have a report
        self._sites.ask_paris("Promote", PromoteMirrorRequest(name=LEDGER, unsafe=True))
        self._until(lambda: self._table().mirror is None, f"{LEDGER} is not promoted")
        self._check_unchanged(rows)
        self._count("stopped_mirrors_promoted")

    def _table(self) -> Any:
        return self._sites.table(LEDGER)

    def _values(self) -> Values:
        return self._sites.values_of(self._table())

    def _index_names(self) -> set[str]:
        return {index.spec.name for index in self._table().indexes}

    def _until(self, holds: Callable[[], bool], failure: str) -> None:
        self._cluster.pass_until(lambda: "" if holds() else f"the mirrors report {self._sites.statuses()}", failure)

    def _until_equal(self) -> None:
        def is_equal() -> bool:
            table = self._table()
            if table is None or table.mirror.rolled_back:
                return False
            return self._values() == self._rows and self._index_names() == self._indexes

        self._until(is_equal, f"{LEDGER} is not equal")
