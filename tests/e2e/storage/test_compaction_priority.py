"""A storage node's compactions leave the cores to its requests."""

import os

from flotta_replica.engine.rocks_options import COMPACTION_THREAD, EXTRA_NICE

from tests.harness.cluster.process_cluster import running
from tests.harness.thread_priorities import nice_values


async def test_compactions_have_a_lower_priority_than_the_event_loop(tmp_path):
    async with running(tmp_path, coordinators=1, nodes=1, shards=1, gateways=1) as cluster:
        pid = cluster.pid("node-1")
        nice = os.getpriority(os.PRIO_PROCESS, pid)
        assert nice_values(pid, COMPACTION_THREAD) == {min(nice + EXTRA_NICE, 19)}
