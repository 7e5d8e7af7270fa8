"""One application that uses all features with the SDK's defaults, while processes are killed, paused and upgraded.

This is the campaign of `make endurance`; docs/contributing/campaigns.md lists what it checks. Pytest does not collect
this file.
"""

import os
import time
from contextlib import asynccontextmanager, closing
from random import Random

import pytest
from flotta import AsyncClient

from tests.campaigns.endurance.call_log import LOG, logging_to
from tests.campaigns.endurance.endurance_run import EnduranceRun
from tests.campaigns.endurance.freight_workers import FreightWorkers
from tests.campaigns.endurance.run_report import RunReport
from tests.campaigns.endurance.shop_audits import LONG_S
from tests.campaigns.endurance.shop_rows import ORDERS
from tests.campaigns.endurance.shop_traffic import IMPORT_BYTES_PER_S
from tests.campaigns.endurance.upgraded_cluster import UpgradedCluster
from tests.harness.cluster.process_cluster import ROOT, running

SECONDS = 60 * float(os.environ.get("ENDURANCE_MINUTES", "120"))
SEED = int(os.environ.get("ENDURANCE_SEED", "7"))
OTHER = ROOT / os.environ["ENDURANCE_OTHER"] if os.environ.get("ENDURANCE_OTHER") else None
DATA_BYTES = int(SECONDS * IMPORT_BYTES_PER_S)
MEMORY_BYTES = max(80 << 20, DATA_BYTES // 3)
BOTH_SITES = {
    "FLOTTA_STORAGE_MEMORY_BYTES": str(MEMORY_BYTES),
    "FLOTTA_COORDINATOR_DISK_PERCENT_MAX": "95",  # whatever else fills this machine's disk
}
SOURCE = {
    **BOTH_SITES,
    "FLOTTA_STORAGE_HISTORY_DISK_BYTES": "256MiB",
    "FLOTTA_COORDINATOR_SHARD_BYTES": str(max(1 << 20, DATA_BYTES // 10)),  # so the orders' three shards split
    "FLOTTA_COORDINATOR_GROW_AFTER_MS": "10000",
    "FLOTTA_COORDINATOR_CHECK_EVERY": f"{SECONDS / 4:.0f}s",  # so that background checks meet the faults
    "FLOTTA_ADMIN_ARCHIVE": "archive",
}


@pytest.fixture
def output(tmp_path):
    """The servers log there too, because the next run of pytest deletes `tmp_path`."""
    folder = ROOT / "build" / "endurance" / time.strftime("%Y%m%d-%H%M%S")
    for site in ("source", "mirror"):
        (folder / site).mkdir(parents=True)
        (tmp_path / site).mkdir()
        (tmp_path / site / "logs").symlink_to(folder / site)
    with logging_to(folder / "run.log"):
        LOG.info("%.0f s with seed %d, upgrade from %s; results are in %s", SECONDS, SEED, OTHER, folder)
        yield folder


@asynccontextmanager
async def start_run(folder, output):
    cluster = UpgradedCluster(folder / "source", OTHER, {**SOURCE, "FLOTTA_ADMIN_BACKUP_DIR": str(folder / "backups")})
    gateways = [cluster.processes.gateway_address(number) for number in (1, 2)]
    mirroring = {
        **BOTH_SITES,
        "FLOTTA_GATEWAY_MIRROR_SOURCE": ",".join(gateways),
        "FLOTTA_GATEWAY_MIRROR_TABLES": ORDERS,
    }
    try:
        await cluster.start()
        async with (
            running(folder / "mirror", coordinators=1, nodes=1, shards=1, gateways=1, settings=mirroring) as mirror,
            AsyncClient(*gateways) as client,
        ):
            with closing(FreightWorkers(output, gateways)) as workers:
                run = EnduranceRun(output, cluster, mirror, workers, client)
                await run.open()
                yield run
    finally:
        await cluster.processes.end()


@pytest.mark.timeout(SECONDS + 4 * LONG_S)
async def test_all_features_together_keep_their_promises(tmp_path, output, monkeypatch):
    # Forked servers would share one session's CPU time, while each of the earlier release has a session of its own.
    monkeypatch.setattr("tests.harness.cluster.process_cluster.PROCESS_POOL", None)
    async with start_run(tmp_path, output) as run:
        report = RunReport(output, run, run.steps(SECONDS, Random(SEED)), MEMORY_BYTES)
        await report.run_steps()
        problems = report.problems()
    print(report.summary().text(), *problems, sep="\n")
    assert not problems
    print(f"all invariants hold: {len(run.shop.watched):,} orders, {run.calls.total():,} calls, none failed")
