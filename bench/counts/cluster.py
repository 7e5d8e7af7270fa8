"""The program that runs under callgrind: `python -m bench.counts.cluster FOLDER CASE …`.

It forks a coordinator, three nodes, a gateway and the SDK's process, because imports under callgrind are slow. For each
case it leaves `CASE.PROCESS.callgrind` and `CASE.json`, the processes' tallies, in the folder.
"""

from __future__ import annotations

import gc
import json
import os
import sys
import time
from collections.abc import Callable
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Any

import flotta_coordinator.app
import flotta_gateway.app
import flotta_storage.app
import grpc
from flotta_coordinator.settings import CoordinatorSettings
from flotta_gateway.settings import GatewaySettings
from flotta_proto.kvdb import coordinator_pb2 as pb
from flotta_proto.kvdb.coordinator_pb2_grpc import CoordinatorStub
from flotta_runtime.process import run
from flotta_runtime.security.method_access import TOKEN_HEADER
from flotta_storage.settings import StorageSettings

from bench.counts import aging, lockstep, shop, workload
from bench.counts.cases import CASES
from scripts.free_ports import free_base_port

NODES = ("node-1", "node-2", "node-3")
COUNTED = (*NODES, "gateway", "sdk")
PROCESSES = ("coordinator", *COUNTED)
SETTLE_S = 65  # in a leader's first minute, puts with request ids take a slower path


def services(folder: Path, addresses: dict[str, str]) -> dict[str, Callable[[], object]]:
    def words(name: str) -> list[str]:
        stored = [] if name == "gateway" else ["--node-id", name, "--data-dir", str(folder / name)]
        first = addresses["coordinator"]
        peers = ["--peers", f"{name}={first}"] if name == "coordinator" else ["--coordinators", first]
        return ["--listen", addresses[name], *stored, *peers]

    return {
        "coordinator": partial(run.main, CoordinatorSettings, flotta_coordinator.app.start, words("coordinator")),
        **{name: partial(run.main, StorageSettings, flotta_storage.app.start, words(name)) for name in NODES},
        "gateway": partial(run.main, GatewaySettings, flotta_gateway.app.start, words("gateway")),
    }


def bootstrap(addresses: dict[str, str], shards: int) -> None:
    """Sleeps are exact here: the clock moves only when all processes have nothing to do."""
    time.sleep(3)
    with grpc.insecure_channel(addresses["coordinator"]) as channel:
        stub = CoordinatorStub(channel)
        options: dict[str, Any] = {"timeout": 10, "metadata": [(TOKEN_HEADER, os.environ["KVDB_INTERNAL_GRPC_TOKEN"])]}
        answers: list[Any] = [
            stub.RegisterNode(pb.RegisterNodeRequest(node_id=n, address=addresses[n]), **options) for n in NODES
        ]
        answers.append(stub.InitShards(pb.InitShardsRequest(num_shards=shards, replication_factor=3), **options))
    if refused := [answer.message for answer in answers if not answer.success]:
        raise RuntimeError(f"the coordinator refused the bootstrap: {refused}")
    time.sleep(2)


def drive(folder: Path, addresses: dict[str, str], names: list[str]) -> None:
    bootstrap(addresses, CASES[names[0]].shards)
    if CASES[names[0]].is_shop:
        shop.fill(addresses["gateway"])
        run_case = shop.run
    else:
        workload.fill(addresses["gateway"], workload.KEYS, 256)
        run_case = workload.run
    if CASES[names[0]].is_aged:
        aging.age(addresses["gateway"])
    lockstep.skip(SETTLE_S)
    lockstep.order(lockstep.INSTRUMENT)
    for name in names:
        run_case(CASES[name], addresses["gateway"])
        print(f"counted {name}", flush=True)
        tallies = {process: lockstep.tally(PROCESSES.index(process)) for process in COUNTED}
        (folder / f"{name}.json").write_text(json.dumps(tallies))


def main(folder: Path, cases: list[str]) -> None:
    gc.freeze()
    for cluster, group in groupby(cases, lambda name: CASES[name].cluster):
        names = list(group)
        base = free_base_port()
        addresses = {name: f"127.0.0.1:{base + number}" for number, name in enumerate(PROCESSES)}
        programs = services(folder / cluster, addresses) | {"sdk": partial(drive, folder, addresses, names)}
        pids = lockstep.run_together(programs, COUNTED)
        for number, name in enumerate(names, 1):  # odd dumps have the warm-ups
            for process in COUNTED:
                (folder / f"dump.{pids[process]}.{2 * number}").rename(folder / f"{name}.{process}.callgrind")


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
