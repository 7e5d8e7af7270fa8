"""A machine whose storage node also reports the sizes of its replicas and of its disk."""

from __future__ import annotations

from flotta_proto.flotta.sizes_pb2 import NodeUsage, ReplicaReport, SizeReport
from flotta_proto.flotta.sizes_pb2_grpc import SizesStub

from tests.simulation.worlds.machines.machine import SimMachine

SHARD_BYTES = 100 << 20


class SizedMachine(SimMachine):
    disk_bytes = 0

    async def _report(self) -> None:
        await super()._report()
        replicas = [
            ReplicaReport(group_id=shard.group_id, shard_count=shard.shard_count, disk_bytes=SHARD_BYTES)
            for shard in self._world.checks.state.shards.values()
            if shard.member_on(self.node_id)
        ]
        usage = NodeUsage(disk_bytes=self.disk_bytes, disk_free_bytes=self.disk_bytes - SHARD_BYTES * len(replicas))
        report = SizeReport(node_id=self.node_id, store_id=f"store-of-{self.node_id}", usage=usage, replicas=replicas)
        await self._world.call(SizesStub, "Report", report)
