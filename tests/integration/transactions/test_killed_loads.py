"""A load that is killed at random instants, and resumed, ends with the right rows.

Between the runs, an application changes rows that the load has written, and the table may split or merge.
"""

from __future__ import annotations

import json
import random
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from flotta import Client
from flotta._core.batch_plan import Resume
from flotta.bulk import batch_state, plan
from flotta.bulk.journal import Journal
from flotta.bulk.loading import Loading
from flotta.bulk.plan import LoadCheckpoint, OnConflict
from flotta.bulk.rows import Row
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX, VALUE_BYTES_MAX

from tests.harness.cluster.whole_cluster import running_in_thread

pytestmark = pytest.mark.slow

ROWS = [Row(line, b"k%d" % line, b"loaded %d" % line) for line in range(1, 121)]
RUNS_MAX = 12
_TABLES = count()


class Killed(Exception):
    """Nothing of the load runs after this."""


class DyingJournal(Journal):
    """Its process dies just before or after one of its writes."""

    def __init__(self, path: Path, may_die: Any) -> None:
        super().__init__(path)
        self._may_die = may_die

    def write(self, reached: LoadCheckpoint) -> None:
        self._may_die()
        super().write(reached)
        self._may_die()

    def remove(self) -> None:
        self._may_die()
        super().remove()


class Scenario:
    """One table, its load, and the rows that it must end with."""

    def __init__(self, served: Any, client: Client, folder: Path, seed: int, on_conflict: OnConflict) -> None:
        self._loop, self._cluster = served
        self._random = random.Random(seed)
        self._name = f"loaded{next(_TABLES)}"
        self._journal = folder / self._name
        self._on_conflict = on_conflict
        client.create_table(self._name, shards=2, replicas=1, grow=False)
        self._table = client.table(self._name)
        self._expected: dict[bytes, bytes | None] = {row.key: row.value for row in ROWS}
        self._versions: dict[bytes, int] = {}  # of the load's rows, when they were first seen
        for row in self._random.sample(ROWS, 20):
            self._table.put(row.key, row.value if on_conflict is OnConflict.REFUSE else b"older")
            if on_conflict is OnConflict.SKIP:
                self._expected[row.key] = b"older"

    def check(self, *, forgets_ids: bool, shard_counts: list[int]) -> None:
        """With `forgets_ids`, each pause is too long for request ids, so a deleted row could come back."""
        kills = 0
        while not self._load(kill_rate=0.06 if kills < RUNS_MAX else 0):
            kills += 1
            self._change_loaded_rows(may_delete=not forgets_ids)
            if shard_counts and self._journal.exists():
                self._reshard(shard_counts.pop(0))
            if forgets_ids and self._journal.exists():
                self._age_journal()
        assert kills and not shard_counts, "the seed tests too little"
        entries = {entry.key: entry for entry in self._table.scan()}
        values = {key: entries[key].value if key in entries else None for key in self._expected}
        assert values == self._expected
        assert {key: entries[key].version for key in self._versions} == self._versions, "a row was written twice"
        assert not self._journal.exists()

    def _load(self, kill_rate: float) -> bool:
        """Commits run in threads, so whether one dies is decided by its keys, not by their order."""
        run = self._random.random()

        def may_die() -> None:
            if self._random.random() < kill_rate:
                raise Killed

        with Client(f"127.0.0.1:{self._cluster.gateway.port}") as client, suppress(Killed):
            cluster = client._calls.cluster
            exchange = cluster.exchange

            def dying_exchange(method: Any, request: Any, *others: Any, **options: Any) -> Any:
                steps = request.txn.success if method.path.endswith("/Commit") else ()
                fate = random.Random(f"{run} {steps[0].put.key}").random() if steps else 1
                if fate < kill_rate:
                    raise Killed
                response = exchange(method, request, *others, **options)
                if fate < 2 * kill_rate:
                    raise Killed
                return response

            cluster.exchange = dying_exchange
            journal = DyingJournal(self._journal, may_die)
            Loading(client.table(self._name), ["gateway"], journal, 30_000, on_conflict=self._on_conflict).run(ROWS)
            return True
        return False

    def _change_loaded_rows(self, *, may_delete: bool) -> None:
        for entry in list(self._table.scan()):
            if not entry.value.startswith(b"loaded") or entry.key in self._versions:
                continue
            change = self._random.random() if self._on_conflict is not OnConflict.REFUSE else 1
            if change < 0.2:
                self._table.put(entry.key, b"newer")
                self._expected[entry.key] = b"newer"
            elif change < 0.4 and may_delete:
                self._table.delete(entry.key)
                self._expected[entry.key] = None
            else:
                self._versions[entry.key] = entry.version

    def _reshard(self, shards: int) -> None:
        begun = self._loop.run(self._cluster.order(f"/admin/tables/{self._name}/shards", num_shards=shards))
        assert self._loop.run(self._cluster.ended(begun), 60)["status"] == "DONE"

    def _age_journal(self) -> None:
        content = json.loads(self._journal.read_text())
        content["round"]["request_prefix"] = "flotta:1500000000000:long-ago"
        self._journal.write_text(json.dumps(content))


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    options = {"nodes": 1, "backup_dir": None, "dead_after_ms": 4_000}  # no split ends before that time
    with running_in_thread(tmp_path_factory.mktemp("cluster"), **options) as (loop, cluster):
        loop.run(cluster.create(1, 1))
        yield loop, cluster


@pytest.fixture
def client(served):
    with Client(f"127.0.0.1:{served[1].gateway.port}", timeout_ms=30_000) as client:
        yield client


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "LOAD_BATCH_ROWS_MAX", 30)
    monkeypatch.setattr(batch_state, "COMMIT_ROWS_MAX", 5)


@pytest.mark.parametrize("forgets_ids", [False, True])
@pytest.mark.parametrize("on_conflict", OnConflict)
def test_killed_load_ends_with_the_right_rows(served, client, tmp_path, on_conflict, forgets_ids):
    for seed in range(2):
        Scenario(served, client, tmp_path, seed, on_conflict).check(forgets_ids=forgets_ids, shard_counts=[])


@pytest.mark.parametrize("forgets_ids", [False, True])
def test_killed_load_survives_a_split_and_a_merge(served, client, tmp_path, forgets_ids):
    Scenario(served, client, tmp_path, 2, OnConflict.REPLACE).check(forgets_ids=forgets_ids, shard_counts=[4, 1])


PLANTED_BUGS = {
    "new ids in each run": (False, Resume, "request_id", lambda *_: ""),
    "overwrites newer rows": (True, LoadCheckpoint, "is_written_since", lambda *_: False),
    "keeps older rows": (True, LoadCheckpoint, "is_written_since", lambda *_: True),
}


@pytest.mark.parametrize("bug", PLANTED_BUGS)
def test_scenario_finds_a_planted_bug(served, client, tmp_path, monkeypatch, bug):
    forgets_ids, *patch = PLANTED_BUGS[bug]
    monkeypatch.setattr(*patch)
    with pytest.raises(AssertionError, match=r"b'k|written twice"):
        Scenario(served, client, tmp_path, 0, OnConflict.REPLACE).check(forgets_ids=forgets_ids, shard_counts=[])


@pytest.mark.parametrize("on_conflict", [OnConflict.REFUSE, OnConflict.REPLACE])
def test_largest_row_fits_into_a_commit(client, on_conflict):
    row = Row(1, b"k" * KEY_BYTES_MAX, bytes(VALUE_BYTES_MAX))
    client.put(row.key, row.value, ttl_ms=600_000)
    Loading(client, ["gateway"], Journal(None), 30_000, on_conflict=on_conflict).run([row])
    assert client.get(row.key, head_only=True).expire_time_ms == 0
    client.delete(row.key)
