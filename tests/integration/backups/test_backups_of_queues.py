"""A queue on real storage nodes, from a backup to its last job."""

import asyncio

import pytest
from flotta import RateLimitedError
from waiting import until
from whole_cluster import running


async def test_a_restored_queue_keeps_its_jobs_and_drains_on_a_full_disk(tmp_path, monkeypatch):
    async with running(tmp_path / "data", nodes=1, backup_dir=tmp_path) as cluster:
        await cluster.create(1, 1)
        queue = cluster.client.queue("mail", str)
        await queue.put_many(["held", "ready"])
        await queue.put("delayed", delay_ms=300)
        async with queue.consume(lease_ms=1_000) as consumer:
            held = await consumer.take()
            backup = await cluster.order("/admin/backups", directory="saved", tables=["queues"])
            await cluster.ended(backup)
            await consumer.ack(held)
        await cluster.client.drop_table("queues")
        await cluster.ended(await cluster.order("/admin/restores", directory="saved", tables=["queues"]))

        monkeypatch.setattr("flotta_storage.request_path.refusal", lambda disk: "the disk is nearly full")
        handler = cluster.nodes["node-1"]._requests.handler
        await until(lambda: asyncio.sleep(0, not handler._shards.hints.rules))
        handler.no_puts = "the disk is nearly full"
        with pytest.raises(RateLimitedError, match="nearly full"):
            await queue.put("refused", timeout_ms=4_000)
        deliveries = []
        async with queue.consume() as consumer:
            for _ in range(5):
                (job,) = await consumer.take(timeout_ms=30_000)
                deliveries.append((job.value, job.attempt))
                await (job.retry(delay_ms=1) if job.attempt == 1 else job.ack())
        assert sorted(deliveries) == [("delayed", 1), ("delayed", 2), ("held", 2), ("ready", 1), ("ready", 2)]
