"""Writes of clients at a cluster that mirrors another one: Paris follows Rome."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from flotta import (
    AsyncClient,
    AsyncTransaction,
    Get,
    InvalidArgumentError,
    OutcomeUnknownError,
    PreconditionFailedError,
    UnavailableError,
    VersionMismatchError,
)
from flotta_cluster.error_info import ErrorReason
from flotta_gateway.cross_shard.commit import CrossShardCommits
from flotta_gateway.mirrors.mirrors import Mirrors
from flotta_gateway.mirrors.replication.local_shard import LocalShard

from tests.harness.cluster.load import key_of_each_shard
from tests.harness.mirrors.two_sites import address_of, two_sites
from tests.harness.refusals import has_reason
from tests.harness.waiting import until


async def test_forwarded_sdk_writes_are_readable_at_the_mirror(tmp_path: Path) -> None:
    async with two_sites(tmp_path, shards=2) as sites:
        await sites.shown("default")
        paris, rome = sites.paris.client, sites.rome.client
        version = await paris.put("k", b"1")
        found = await paris.get("k")
        assert found is not None and (found.value, found.version) == (b"1", version)
        many = {f"many {number}": b"v" for number in range(50)}
        with pytest.raises(InvalidArgumentError, match=r"is a mirror.*pass atomic=False"):
            await paris.put_many(many)
        assert await rome.count("many ") == 0
        await paris.put_many(many, atomic=False)
        assert await paris.count("many ") == 50
        assert await paris.delete("k")
        assert await paris.get("k") is None and await rome.get("k") is None
        await paris.delete_range("many 1", count=False)
        left = sorted(f"many {number}".encode() for number in range(50) if not str(number).startswith("1"))
        for site in (paris, rome):
            assert [entry.key async for entry in site.scan()] == left
        with pytest.raises(VersionMismatchError):
            await paris.put("many 2", b"v", if_version=1)
        await rome.set_table_options("default", read_only=True)
        with pytest.raises(
            PreconditionFailedError, match="the source of this mirror answers: table default is read-only"
        ):
            await paris.put("k", b"2")


async def test_a_function_that_writes_nothing_needs_the_source(tmp_path: Path) -> None:
    async def returns(t: AsyncTransaction) -> bool:
        return await t.get("pear") is not None

    async def raises(t: AsyncTransaction) -> None:
        raise LookupError(await t.get("pear"))

    async with two_sites(tmp_path) as sites:
        await sites.shown("default")
        paris = sites.paris.client
        await sites.rome.client.put("pear", "5")
        assert await paris.transact(returns)
        with pytest.raises(LookupError, match="pear"):
            await paris.transact(raises)

        await sites.rome.stop_gateway()
        for function in (returns, raises):
            with pytest.raises(UnavailableError):
                await paris.transact(function, timeout_ms=500)
        entry = await paris.get("pear")
        assert entry is not None and [row async for row in paris.scan()] == await paris.batch([Get("pear")]) == [entry]


async def test_stepwise_range_delete_includes_keys_the_mirror_lacks(tmp_path: Path) -> None:
    async with two_sites(tmp_path, shards=2) as sites:
        await sites.shown("default")
        paris, rome = sites.paris.client, sites.rome.client
        await paris.put("old:0", "v")
        reached = asyncio.Event()
        # Paris applies no further change until one of its clients waits for the source.
        take, reach = LocalShard.take, Mirrors.reach

        async def take_later(*arguments: Any, **options: Any) -> Any:
            await reached.wait()
            return await take(*arguments, **options)

        async def reach_and_resume(*arguments: Any, **options: Any) -> int:
            reached.set()
            return await reach(*arguments, **options)

        with patch.object(LocalShard, "take", take_later), patch.object(Mirrors, "reach", reach_and_resume):
            await rome.put_many({f"old:{number}": "v" for number in range(1, 10)})
            assert await paris.count("old:") == 1
            assert await paris.delete_range("old:") == 10
        assert await rome.count("old:") == 0

        await sites.rome.stop_gateway()
        with pytest.raises((UnavailableError, OutcomeUnknownError)):
            await paris.delete_range("old:", timeout_ms=500)


async def test_clients_that_write_during_a_promotion_only_wait(tmp_path: Path) -> None:
    async with two_sites(tmp_path) as sites:
        await sites.shown("default")
        is_over = asyncio.Event()
        acknowledged: dict[str, int] = {}

        async def write(number: int) -> int:
            """Count up in a row until the promotion is over. Returns how often the outcome of a write was unknown."""
            key, unknown = f"writer {number}", 0
            async with AsyncClient(address_of(sites.paris), timeout_ms=20_000) as client:
                for value in range(1, 1_000_000):
                    was_over = is_over.is_set()
                    try:
                        await client.put(key, b"%d" % value)
                        acknowledged[key] = value
                    except OutcomeUnknownError:
                        unknown += 1
                    if was_over:
                        break
                    await asyncio.sleep(0.1)  # else the writers take the machine from the promotion
            return unknown

        writers = [asyncio.create_task(write(number)) for number in range(3)]

        async def have_begun() -> bool:
            return len(acknowledged) == len(writers)

        async def is_ordinary() -> bool:
            assert sites.paris.gateway is not None
            options = sites.paris.gateway.core.maps.current.options
            return options is None or not options.HasField("mirror")

        await until(have_begun)
        await sites.promote("default")
        await until(is_ordinary)
        is_over.set()
        assert await asyncio.gather(*writers) == [0] * len(writers)
        for key, value in acknowledged.items():
            here, there = await sites.paris.client.get(key), await sites.rome.client.get(key)
            assert here is not None and there is not None
            assert int(there.value) < int(here.value) == value


async def test_a_promotion_keeps_exactly_the_acknowledged_transactions_of_the_fast_path(tmp_path):
    async def count_up(name):
        async def write(t):
            for key in key_of_each_shard(name, 2):
                t.put(key, str(acknowledged[name] + 1))

        async with AsyncClient(address_of(sites.rome), timeout_ms=60_000) as client:
            with pytest.raises(PreconditionFailedError, check=has_reason(ErrorReason.READ_ONLY)):
                while True:
                    await client.transact(write)
                    acknowledged[name] += 1
                    await asyncio.sleep(0.02)

    async def use_the_fast_path():
        return all(acknowledged.values()) and sum(acknowledged.values()) > in_python.call_count + 10

    async def is_promoted():
        options = sites.paris.gateway.core.maps.current.options
        return options is None or not options.HasField("mirror")

    acknowledged = dict.fromkeys(("ann", "bob", "eve"), 0)
    with patch.object(CrossShardCommits, "commit", autospec=True, side_effect=CrossShardCommits.commit) as in_python:
        async with two_sites(tmp_path, shards=2) as sites:
            await sites.shown("default")
            async with asyncio.TaskGroup() as writers:
                for name in acknowledged:
                    writers.create_task(count_up(name))
                await until(use_the_fast_path)
                await sites.promote("default")
                await until(is_promoted)
            for name, count in acknowledged.items():
                for site in (sites.rome, sites.paris):
                    entries = await site.client.get_many(key_of_each_shard(name, 2))
                    assert [int(entry.value) for entry in entries] == [count, count]
