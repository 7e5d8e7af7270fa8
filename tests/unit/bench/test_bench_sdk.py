"""The part `sdk`: its goals, and the parts of its programs that need no cluster."""

from __future__ import annotations

import asyncio
import threading
from dataclasses import replace
from itertools import count
from typing import Any
from unittest import mock

import pytest
from flotta import UnavailableError
from flotta_cluster.hashing import shard_index

from bench.clients import sdk
from bench.clients.sdk_programs import OfSdk, OfThreads, by_threads
from bench.clients.without_leader import place
from bench.harness.programs import Program
from bench.harness.stats import Measure

MEASURE = Measure("", "", 0, 64, 0, 100.0, 1.0, 2.0, 3.0, {"program": 50.0, "node-1": 70.0}, 0.0, 0.0, 0.0)


def test_each_goal_divides_the_rates_in_its_name() -> None:
    rates = {("flotta", "put c=50"): 300.0, ("redis", "put c=50"): 200.0, ("etcd", "put c=50"): 100.0}
    pairs = [program for program in sdk.OF_PROGRAMS if program.what.startswith("puts, 50 tasks")]
    measures = [replace(MEASURE, system=system, cell=cell, rate=rate) for (system, cell), rate in rates.items()]
    facts_found = sdk.facts_of(pairs, measures)
    assert {name: fact.middle for name, fact in facts_found.items()} == {
        "puts, 50 tasks at once ÷ redis-py's": 1.5,
        "puts, 50 tasks at once ÷ grpcio's for etcd": 3.0,
    }


def test_goals_have_different_names() -> None:
    names = [goal.what for goal in sdk.GOALS]
    assert len(set(names)) == len(names)


def test_threads_share_the_keys_and_an_error_ends_the_run() -> None:
    both, observed = threading.Barrier(2), list[bytes]()

    def call(key: bytes) -> None:
        both.wait(10)
        observed.append(key)

    load = by_threads(call, [b"%d" % number for number in range(6)], 2)
    assert (load.calls, load.succeeded, len(set(observed))) == (6, 6, 6)
    with pytest.raises(ZeroDivisionError):
        by_threads(lambda key: 1 // 0, [b"a"], 2)


class FailingClient:
    """Puts to one shard wait, and fail in the end."""

    def __init__(self, lost: int) -> None:
        self.lost = lost
        self.waited = 0

    async def put(self, key: bytes, value: bytes) -> None:
        await asyncio.sleep(0)
        if shard_index(key, 8) == self.lost:
            self.waited += 1
            await asyncio.sleep(0.01)
            raise UnavailableError("no leader")

    async def close(self) -> None: ...


async def put_beside(cluster: Any, lost: int) -> Any:
    program = OfSdk()
    program._connected = cluster
    # In real time, one pause of this process could outlast the whole measurement.
    with mock.patch("bench.clients.sdk_programs.time") as clock:
        clock.perf_counter.side_effect = count(step=0.001)
        return await program.put_beside(0.1, in_flight=3, value="00", shards=8, lost=lost, waiting=4)


async def test_tasks_that_wait_for_a_shard_are_not_counted() -> None:
    cluster = FailingClient(lost=7)
    load = await put_beside(cluster, lost=7)
    assert load.succeeded == load.calls > 0
    assert cluster.waited >= 4


@pytest.mark.parametrize("program", [OfSdk, OfThreads])
def test_a_program_needs_connect_first(program: Any) -> None:
    with pytest.raises(RuntimeError, match="was not called"):
        program()._client  # noqa: B018


async def test_an_answer_of_the_lost_shard_ends_the_measurement() -> None:
    with pytest.raises(RuntimeError, match="should have no leader"):
        await put_beside(FailingClient(lost=99), lost=7)


class Placed:
    """A cluster whose shards are moved by the next request."""

    def __init__(self) -> None:
        self.nodes = {f"shard-{number}": "node-3" for number in range(8)}
        self.moved: list[str] = []

    def admin(self, path: str) -> list[dict[str, Any]]:
        return [
            {"shard_id": shard, "replicas": [node], "leader": node, "config_state": "STABLE"}
            for shard, node in self.nodes.items()
        ]

    def order(self, path: str, nodes: list[str]) -> None:
        shard = path.split("/")[3]
        self.moved.append(shard)
        (self.nodes[shard],) = nodes


def test_only_one_node_holds_the_last_shard() -> None:
    cluster: Any = Placed()
    place(cluster)
    assert [shard for shard, node in cluster.nodes.items() if node == "node-3"] == ["shard-7"]
    assert set(cluster.nodes.values()) == {"node-1", "node-2", "node-3"}
    assert "shard-7" not in cluster.moved


def test_program_receives_its_environment_variables(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    script = tmp_path / "print_variable.py"
    script.write_text("import json, os\nprint(json.dumps(os.environ['FLOTTA_PIPELINE']), flush=True)\ninput()\n")
    monkeypatch.setattr("bench.harness.programs.ROOT", tmp_path)
    program = Program(tmp_path / "log", "print_variable", "system", {}, sdk.WITHOUT_PIPELINE)
    assert program.answer() == "0"
    program.kill()
