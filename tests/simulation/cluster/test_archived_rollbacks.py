"""A whole cluster starts from older disks, and its archiver keeps writing to the same archive."""

import random
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from flotta_admin.backups.inventory.overview import look_at_archive
from flotta_backup.pitr import coverage
from flotta_cluster.errors import PreconditionFailed
from flotta_proto.flotta import kv_tables_pb2
from flotta_proto.flotta.kv_tables_pb2_grpc import KvStub
from flotta_proto.kvdb.gateway_pb2 import Status

from tests.simulation.calm_cluster import small_cluster
from tests.simulation.cluster.rolled_back_site import Site
from tests.simulation.worlds.archive import world as archive_world
from tests.simulation.worlds.archive.model import restore
from tests.simulation.worlds.archive.store import Bucket, SimStore

pytestmark = pytest.mark.slow

DAY_MS = 86_400_000
STORED_MS = 6_000  # by then the archive has a change, or the full backup of a new table
ROLLED_BACK = "rolled back"


class ArchivedSite(Site):
    """`rows`: what the tables have now. `moments`: what they had, by time."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.bucket = Bucket()
        self.rows = {"default": {}}
        self.moments = {}
        self._lives = 0
        self.start_archiver()
        self.cluster.wait(STORED_MS)

    def start_archiver(self):
        self._lives += 1
        world = SimpleNamespace(
            cluster=self.world, bucket=self.bucket, rng=random.Random(1), clock_offset_ms=0, store_delay_us=0
        )
        self.process = archive_world.ArchiverProcess(world, archive_world.FIRST_ARCHIVER + self._lives)

    def write(self, prefix, count, table="default"):
        for number in range(count):
            key = f"{prefix} {number}".encode()
            request = kv_tables_pb2.PutRequest(table=table, put={"key": key, "value": b"v"})
            assert self.cluster.call(KvStub, "Put", request).status.code == Status.OK
            self.rows[table][key] = b"v"

    def note_moment(self):
        self.cluster.wait(1_000)
        time_ms = self.world.world.wall_ms
        self.moments[time_ms] = {name: dict(rows) for name, rows in self.rows.items()}
        self.cluster.wait(STORED_MS)
        return time_ms

    @contextmanager
    def archiver_away(self, fate):
        """It sees nothing of what happens meanwhile."""
        network = self.world.world.network
        if fate == "restarts":
            self.process.kill()
        elif fate == "is cut off":
            for server in (self.coordinator, *self.world.storages):
                network.part(self.process.number, server.number)
        yield
        network.heal()
        if fate == "restarts":
            self.start_archiver()
        self.cluster.wait(3 * STORED_MS)

    def restored(self, time_ms):
        restored = restore(SimStore(self.bucket), time_ms)
        return {restored.names[table_id]: rows for table_id, rows in restored.rows.items()}

    def check_moments(self):
        assert {time_ms: self.restored(time_ms) for time_ms in self.moments} == self.moments
        assert self.restored(None) == self.rows

    def offer(self):
        task = self.process.loop.create_task(look_at_archive(self.process.archiver, self.process.wall_ms()))
        self.cluster.until(task.done)
        return task.result()


@contextmanager
def archived_site():
    with pytest.MonkeyPatch.context() as patches, small_cluster(skips_groups=True) as cluster:
        patches.setattr(archive_world, "FULL_EVERY_MS", DAY_MS)
        patches.setattr(archive_world, "KEEP_MS", DAY_MS)
        yield ArchivedSite(cluster)


@pytest.mark.parametrize(
    ("fate", "map_overtakes", "new_writes"),
    [
        pytest.param("survives", False, 1, id="survives, both behind"),
        pytest.param("is cut off", False, 30, id="cut off, revisions ahead"),
        pytest.param("is cut off", True, 30, id="cut off, both ahead"),
        pytest.param("restarts", False, 1, id="restarts, both behind"),
        pytest.param("restarts", True, 1, id="restarts, map ahead"),
        pytest.param("restarts", True, 30, id="restarts, both ahead"),
    ],
)
def test_each_time_restores_the_history_that_was_live(fate, map_overtakes, new_writes):
    with archived_site() as site:
        site.write("shared", 2)
        site.note_moment()
        disks = site.copy_disks(*site.world.storages)
        shared = dict(site.rows["default"])
        site.pass_version(site.state.map_version + 20)
        site.write("abandoned", 12)
        site.note_moment()
        version = site.state.map_version
        with site.archiver_away(fate):
            site.restart(disks)
            down_ms = site.world.world.wall_ms - 6_500
            site.rows["default"] = dict(shared)
            site.pass_version(version if map_overtakes else 0)
            site.write("new", new_writes)
        site.note_moment()
        site.write("later", 2)
        site.note_moment()

        site.check_moments()
        with pytest.raises(PreconditionFailed, match=ROLLED_BACK):
            site.restored(down_ms)
        offer = site.offer()
        (gap,) = offer.gaps
        assert ROLLED_BACK in gap.why
        assert offer.from_ms < min(site.moments) < gap.from_ms < down_ms < gap.until_ms < offer.until_ms
        assert site.restored(gap.until_ms)["default"].keys() >= shared.keys()
        assert b"abandoned 0" in site.restored(gap.from_ms)["default"]


@pytest.mark.parametrize("fate", ["is cut off", "restarts"])
def test_rollback_that_only_brings_a_dropped_table_back(fate):
    with archived_site() as site:
        site.create("orders")
        site.rows["orders"] = {}
        site.write("order", 2, "orders")
        site.cluster.wait(STORED_MS)
        site.note_moment()
        disks = site.copy_disks(*site.world.storages)
        site.drop("orders")
        orders = site.rows.pop("orders")
        site.cluster.wait(STORED_MS)
        site.note_moment()
        version = site.state.map_version
        with site.archiver_away(fate):
            site.restart(disks)
            site.rows["orders"] = orders
            site.pass_version(version)
        site.note_moment()
        site.check_moments()


def test_second_rollback_returns_to_the_first_history_and_undoes_a_split():
    with archived_site() as site:
        oldest_disks = site.copy_disks(*site.world.storages)
        site.write("first", 2)
        first_disks = site.copy_disks(*site.world.storages)
        first_rows = dict(site.rows["default"])
        site.note_moment()
        with site.archiver_away("restarts"):
            site.restart(oldest_disks)
            site.rows["default"] = {}
        site.reshard("default", 2)
        site.write("second", 4)
        site.note_moment()
        version = site.state.map_version
        with site.archiver_away("restarts"):
            site.restart(first_disks)
            site.rows["default"] = first_rows
            site.pass_version(version)
            site.write("third", 30)
        site.note_moment()
        site.check_moments()
        assert [gap.why for gap in site.offer().gaps] == [coverage.ROLLED_BACK] * 2


@pytest.mark.parametrize("fate", ["survives", "restarts"])
def test_ordinary_restart_leaves_no_gap(fate):
    with archived_site() as site:
        site.write("before", 3)
        site.note_moment()
        with site.archiver_away(fate):
            site.restart({})
            site.write("after", 3)
        site.note_moment()
        site.check_moments()
        assert not site.offer().gaps
        assert sum(name.endswith("manifest.json") for name in site.bucket.files) == 1
