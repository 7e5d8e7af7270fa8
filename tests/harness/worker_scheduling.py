"""Which tests go to one worker after the other, and which may be dealt out singly, when they run side by side.

Told by the names of tests, all that the process that deals them out knows. A file goes together, because its tests may
share what takes long to make; where each test starts a cluster of its own, each goes alone. The conformance tests
share a cluster, and those of the console a browser.

Each worker is given tests of its own kind for as long as there are any: those that compute, those that mostly wait, or
those that start processes and keep them busy. All of one kind at once would keep the cores too busy, or leave them
idle. What is left of the computing tests comes last, because they are short and keep the cores busy to the end.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from xdist.scheduler import LoadScopeScheduling  # type: ignore[import-untyped]

ALONE = (
    "tests/e2e/",
    "tests/robustness/",
    "tests/integration/dev/",
    "tests/simulation/test_cluster_campaign.py",
    "tests/simulation/test_sim_campaign.py",
)
TOGETHER = (
    "tests/e2e/test_kvdb_sequences.py",
    "tests/e2e/test_windows.py",
    "tests/integration/dev/test_dev_mode.py",
    "tests/integration/dev/test_primatomic_locks.py",
)
FOLDERS = ("tests/conformance/", "tests/console/")
COMPUTE = ("tests/unit/", "tests/simulation/", "tests/releases/", "tests/transcripts/", "tests/in_process/")
WAIT = ("tests/integration/",)
WORK = ("tests/e2e/", "tests/robustness/", "tests/conformance/", "tests/faces/", "tests/permissions/")
KINDS = (COMPUTE, WORK, WAIT, WAIT, WORK, WAIT)
"""Of the workers, in turn."""
OWN_CLUSTER = ("tests/conformance/test_conformance_empty_cluster.py", "tests/conformance/test_conformance_go.py")


def group_of(test: str) -> str:
    """Of a test, by its id."""
    path = test.partition("::")[0]
    if path.startswith(FOLDERS) and path not in OWN_CLUSTER:
        return path.rpartition("/")[0] + "/"
    return test if path.startswith(ALONE) and path not in TOGETHER else path


def next_group(groups: Iterable[str], worker: int) -> str:
    """The first of the worker's kind, else the first that does not compute, else the first."""
    kind = KINDS[worker % len(KINDS)]
    return min(groups, key=lambda group: (not group.startswith(kind), group.startswith(COMPUTE)))


class WorkerScheduling(LoadScopeScheduling):  # type: ignore[misc]
    """Deals groups out in the order in which the tests were collected."""

    def _assign_work_unit(self, node: Any) -> None:
        chosen = next_group(self.workqueue, self.nodes.index(node))
        self.workqueue.move_to_end(chosen, last=False)
        super()._assign_work_unit(node)

    def _split_scope(self, nodeid: str) -> str:
        return group_of(nodeid)
