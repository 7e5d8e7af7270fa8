"""A queue on real storage nodes, from a backup to its last job."""

import asyncio

import pytest
from flotta import RateLimitedError

from tests.harness.cluster.whole_cluster import running
from tests.harness.waiting import until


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
        await until(lambda: asyncio.sleep(0, not any(rule.read_only for rule in handler._shards.hints.rules.values())))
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


async def test_a_restored_group_keeps_its_order_and_drains_on_a_full_disk(tmp_path, monkeypatch):
    async with running(tmp_path / "data", nodes=1, backup_dir=tmp_path) as cluster:
        await cluster.create(1, 1)
        queue = cluster.client.queue("mail", int)
        for number in range(20):  # so that the positions are above the first revisions of a new table
            await cluster.client.queue("other").put(str(number))
        await queue.put_many([1, 2, 3], group="ann")
        async with queue.consume(lease_ms=1_000) as consumer:
            held = await consumer.take()
            await cluster.ended(await cluster.order("/admin/backups", directory="saved", tables=["queues"]))
            await consumer.ack(held)
        await cluster.client.drop_table("queues")
        await cluster.ended(await cluster.order("/admin/restores", directory="saved", tables=["queues"]))
        handler = cluster.nodes["node-1"]._requests.handler
        await until(lambda: asyncio.sleep(0, not any(rule.read_only for rule in handler._shards.hints.rules.values())))
        await queue.put(4, group="ann")

        monkeypatch.setattr("flotta_storage.request_path.refusal", lambda disk: "the disk is nearly full")
        handler.no_puts = "the disk is nearly full"
        takes = []
        async with queue.consume() as consumer:
            await consumer.bury(await consumer.take(10, timeout_ms=30_000))
            assert await queue.redrive() == 1
            for _ in range(4):
                jobs = await consumer.take(10, timeout_ms=30_000)
                takes.append([job.value for job in jobs])
                await consumer.ack(jobs)
        assert takes in ([[1], [2], [3], [4]], [[2], [1], [3], [4]]), "2 may be promoted before the redrive"


async def test_a_restored_schedule_continues_after_its_last_saved_tick(tmp_path):
    async with running(tmp_path / "data", nodes=1, backup_dir=tmp_path) as cluster:
        await cluster.create(1, 1)
        queue = cluster.client.queue("mail", str)
        await queue.schedule("pulse", "* * * * * *", "ping", catch_up_ms=600_000)
        await until(queue.peek)
        await cluster.ended(await cluster.order("/admin/backups", directory="saved", tables=["queues"]))
        before = [job.id for job in await queue.peek(1_000)]
        await cluster.client.drop_table("queues")
        await cluster.ended(await cluster.order("/admin/restores", directory="saved", tables=["queues"]))
        jobs = []
        async with queue.consume() as consumer:
            for _ in range(len(before) + 2):
                (job,) = await consumer.take(timeout_ms=30_000)
                await job.ack()
                jobs.append(job)
        assert [job.id for job in jobs[:-2]] == before
        assert [job.tick_ms - jobs[0].tick_ms for job in jobs] == list(range(0, len(jobs) * 1_000, 1_000))
