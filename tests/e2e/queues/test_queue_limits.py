"""Pause and limits through the SDK and the admin API, on real servers. The simulator covers faults of the cluster."""

import asyncio

import pytest
from flotta import InvalidArgumentError, PreconditionFailedError, QueueStats
from flotta._async.queues import queue_limits
from flotta_cluster.queue_rows import QueueKeys
from flotta_cluster.queues.limits import fence_txn, parse_rate

from tests.harness.cluster.whole_cluster import running
from tests.harness.mirrors.two_sites import two_sites
from tests.harness.waiting import until

NAME = "images"  # a split moves it to a new shard
LIMITED = {"rate_jobs": 2, "rate_ms": 3_600_000, "running_max": 1}


async def poll(consumer):
    return await consumer.take(10, timeout_ms=0)


async def shards_of(cluster):
    return (await cluster.web.get("/admin/tables/queues")).json()["shards"]


async def use_half_the_rate(client):
    """Returns a paused queue with a running limit of 1, whose rate allows one more of its four jobs."""
    queue = client.queue(NAME, int)
    await queue.limit(rate="2/h", running=1)
    await queue.put_many(range(5))
    async with queue.consume() as consumer:
        (job,) = await poll(consumer)
        await job.ack()
    await queue.pause()
    return queue


async def check_same_limits(queue):
    stats = await queue.stats()
    assert stats == QueueStats(NAME, ready=4, oldest_ready_ms=stats.oldest_ready_ms, paused=True, **LIMITED)
    async with queue.consume() as consumer:
        assert await poll(consumer) == []
        await queue.resume()
        (job,) = await poll(consumer)
        await job.ack()
        assert await poll(consumer) == []
        await queue.limit(rate=None)
        assert [job.value for job in await poll(consumer)] == [2]
        assert await poll(consumer) == []


async def test_limits_and_their_meter_survive_a_restore_and_a_split(tmp_path):
    async with running(tmp_path / "data", nodes=1, backup_dir=tmp_path) as cluster:
        await cluster.create(1, 1)
        await cluster.client.create_table("queues", tags=True)
        queue = await use_half_the_rate(cluster.client)
        await cluster.ended(await cluster.order("/admin/backups", directory="saved", tables=["queues"]))
        await cluster.client.drop_table("queues")
        await cluster.ended(await cluster.order("/admin/restores", directory="saved", tables=["queues"]))
        hints = cluster.nodes["node-1"]._requests.handler._shards.hints
        await until(lambda: asyncio.sleep(0, not any(rule.read_only for rule in hints.rules.values())))
        await cluster.order("/admin/tables/queues/shards", num_shards=2)

        async def has_split():
            return len(await shards_of(cluster)) == 2

        await until(has_split)
        await check_same_limits(queue)


async def test_mirror_shows_limits_refuses_changes_and_enforces_them_once_promoted(tmp_path):
    async with two_sites(tmp_path) as sites:
        await use_half_the_rate(sites.rome.client)
        await sites.shown("queues")
        queue = sites.paris.client.queue(NAME, int)

        async def is_paused():
            return (await queue.stats()).paused

        async def accepts_changes():
            return (await sites.paris.web.patch("/admin/queues?name=images", json={"paused": True})).is_success

        await until(is_paused)
        for change in (queue.pause, queue.resume, lambda: queue.limit(running=9)):
            with pytest.raises(PreconditionFailedError, match="table queues is a mirror"):
                await change()
        refused = await sites.paris.web.patch("/admin/queues?name=images", json={"paused": False})
        assert refused.status_code == 412 and "is a mirror" in refused.text
        await sites.promote("queues")
        await until(accepts_changes)
        await check_same_limits(queue)


async def test_bad_input_stores_nothing(tmp_path):
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(1, 1)
        queue = cluster.client.queue(NAME)
        for arguments, message in (
            ({}, "both missing"),
            ({"rate": "0/s"}, "pause the queue"),
            ({"rate": 10}, "such as 10/s"),
            ({"rate": "1.5/s"}, "such as 10/s"),
            ({"rate": "1/0s"}, "period must be from 1ms to 31d"),
            ({"rate": "1/s", "running": 0}, "pause the queue"),
            ({"running": -1}, "from 1 to 10000"),
            ({"running": True}, "whole number"),
        ):
            with pytest.raises(InvalidArgumentError, match=message):
                await queue.limit(**arguments)
        with pytest.raises(InvalidArgumentError, match="has no tags"):
            await cluster.client.queue(NAME, table="default").pause()
        assert [table.name for table in await cluster.client.tables()] == ["default"]


async def test_admin_api_changes_only_the_settings_that_it_names(tmp_path, monkeypatch):
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(1, 1)

        async def change(query="name=images", **body):
            return await cluster.web.patch(f"/admin/queues?{query}", json=body)

        assert (await change(paused=True)).status_code == 404
        await cluster.client.create_table("queues", tags=True)
        await change(rate="2/h", running=1)
        assert (await change(paused=True)).json() == {"name": NAME, "paused": True, **LIMITED}
        (listed,) = (await cluster.web.get("/admin/queues")).json()["queues"]
        assert listed.items() >= {"paused": True, **LIMITED}.items()
        for body in ({}, {"rate": "0/s"}, {"running": "1"}, {"paused": None}, {"speed": 1}):
            assert (await change(**body)).status_code == 400
        for query in ("name={", "name=images&table=default"):
            assert (await change(query, paused=True)).status_code == 400
        assert not any(value is True for value in (await change(paused=False, rate=None, running=None)).json().values())
        assert await cluster.client.table("queues").count("!q{") == 0

        commits = []
        commit = queue_limits.commit
        monkeypatch.setattr(
            queue_limits, "commit", lambda *arguments: commits.append(arguments[1]) or commit(*arguments)
        )
        await cluster.client.queue(NAME).pause()
        assert commits[1:] == [fence_txn(QueueKeys(NAME))]


@pytest.mark.parametrize("text", ["10/s", "5/10m", "1/250ms", "7/90s", "1000000000/31d"])
def test_rate_is_shown_as_it_was_given(text):
    assert str(parse_rate(text)) == text
