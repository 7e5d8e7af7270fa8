"""A cluster in this process that is as after a held upgrade from the previous release."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from flotta_coordinator.core.upgrades import upgrade_rules

from tests.harness.cluster.whole_cluster import WholeCluster, running
from tests.harness.waiting import until

FINISH = "/admin/upgrade/finish"


def founded_by_previous_release() -> Any:
    """A context in which no leader raises the level in use by itself."""
    return mock.patch.object(upgrade_rules, "is_due", return_value=False)


@asynccontextmanager
async def held_cluster(folder: Path, **options: Any) -> AsyncIterator[WholeCluster]:
    """Takes the arguments of `running`, and has one shard. Only the first start of each node asks for the hold."""
    of_nodes = options.pop("of_nodes", {})
    async with AsyncExitStack() as cleanup:
        with founded_by_previous_release():
            holding = {**of_nodes, "hold_upgrade": True}
            cluster = await cleanup.enter_async_context(running(folder, of_nodes=holding, **options))
        cluster.of_nodes = of_nodes
        await cluster.create(1, 1)
        await until(lambda: is_held(cluster), "the leader has the hold")
        yield cluster


async def is_held(cluster: WholeCluster) -> bool:
    answer = await cluster.web.get("/admin/cluster/findings")
    return answer.is_success and any(finding["kind"] == "upgrade-held" for finding in answer.json()["findings"])


async def finish(cluster: WholeCluster) -> dict[str, Any]:
    """Finish the upgrade, once the leader has heard from every node."""

    async def finished() -> dict[str, Any]:
        answer = await cluster.web.post(FINISH)
        return answer.json() if answer.is_success and not answer.json()["unconfirmed"] else {}

    return dict(await until(finished, "the upgrade is finished"))
