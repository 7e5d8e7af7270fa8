"""A table with tags: keys with one tag share a shard, through transactions, splits, merges and backups."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest
from flotta import AsyncClient, AsyncTable, AsyncTransaction, Consistency, InvalidArgumentError, Put
from flotta_cluster.hashing import table_key_hash

from tests.harness.cluster.whole_cluster import WholeCluster, running

PEOPLE = [f"person-{number}" for number in range(12)]
FACTS = ("name", "age", "town")


def keys_of(person: str) -> list[str]:
    return [f"{{{person}}}:{fact}" for fact in FACTS]


async def grow_older(people: AsyncTable, person: str) -> None:
    """All facts of a person at one moment."""

    async def change(t: AsyncTransaction) -> None:
        entries = await t.scan(f"{{{person}}}:")
        assert len(entries) == len(FACTS)
        for entry in entries:
            t.put(entry.key, str(int(entry.value) + 1))

    await people.transact(change)


async def check(people: AsyncTable, value: bytes) -> None:
    rows = {entry.key.decode(): entry.value async for entry in people.scan()}
    assert rows == {key: value for person in PEOPLE for key in keys_of(person)}
    session = people.session()
    for person in PEOPLE:
        entries = [await session.get(key, consistency=Consistency.EVENTUAL) for key in keys_of(person)]
        assert [entry.value if entry is not None else None for entry in entries] == [value] * len(FACTS)


async def done(cluster: WholeCluster, path: str, **body: Any) -> None:
    over = await cluster.ended(await cluster.order(path, **body))
    assert over["status"] == "DONE", over


async def test_keys_with_one_tag_always_share_a_shard(tmp_path: Path) -> None:
    async with running(tmp_path, nodes=1, backup_dir=tmp_path / "backups", dead_after_ms=4_000) as cluster:
        await cluster.create(2, 1)
        assert cluster.gateway is not None
        async with AsyncClient(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=20_000) as client:
            made = await client.create_table("people", shards=3, replicas=1, tags=True)
            assert (made.tags, made.table_id[:1]) == (True, "g")
            people = client.table("people")
            await people.put_many({key: "0" for person in PEOPLE for key in keys_of(person)})
            await check(people, b"0")
            shards = defaultdict(set)
            for person in PEOPLE:
                await grow_older(people, person)
                for key in keys_of(person):
                    entry = await people.get(key)
                    assert entry is not None
                    shards[entry.shard_id].add(person)
            assert sum(map(len, shards.values())) == len(PEOPLE) and len(shards) > 1
            first, second = (min(shard) for shard in list(shards.values())[:2])
            with pytest.raises(InvalidArgumentError, match="tags"):
                await people.conditional().put(keys_of(first)[0], "x").put(keys_of(second)[0], "x").commit()
            for value, number in enumerate((6, 2), start=2):
                await done(cluster, "/admin/tables/people/shards", num_shards=number)
                for person in PEOPLE:
                    await grow_older(people, person)
                await check(people, b"%d" % value)
            await done(cluster, "/admin/backups", directory="all")
            names = {"people": "as they were"}
            await done(cluster, "/admin/restores", directory="all", tables=["people"], names=names, num_shards=4)
            again = client.table("as they were")
            await check(again, b"3")
            await grow_older(again, PEOPLE[0])
            tags = {table.name: table.tags for table in await client.tables()}
            assert tags == {"as they were": True, "default": False, "people": True}
            body = {"directory": "all", "tables": ["people"], "names": {"people": "default"}}
            refused = await cluster.web.post("/admin/restores", json=body)
            assert (refused.status_code, "as default, which has none" in refused.text) == (400, True), refused.text


async def test_recreated_table_is_routed_by_its_own_tags_option(tmp_path: Path) -> None:
    """Keys go by the table that has the name now, whatever the one before was like."""
    async with running(tmp_path, nodes=1, backup_dir=None) as cluster:
        await cluster.create(1, 1)
        assert cluster.gateway is not None
        async with AsyncClient(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=20_000) as client:
            table = client.table("t")
            keys = keys_of("ann")
            for tags in (False, True, False):
                handle = await client.create_table("t", shards=8, replicas=1, tags=tags)
                versions = await table.batch([Put(key, "1") for key in keys])
                assert all(isinstance(version, int) for version in versions)
                entries = [await table.get(key) for key in keys]
                shard_ids = [entry.shard_id if entry is not None else "" for entry in entries]
                assert shard_ids == [
                    f"{handle.table_id}-{table_key_hash(handle.table_id, key.encode()) % 8}" for key in keys
                ]
                assert len(set(shard_ids)) == (1 if tags else 3)
                await client.drop_table("t")
