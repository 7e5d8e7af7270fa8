"""A restore that extends TTLs, and is interrupted. It keeps the default TTL, but does not apply it."""

from __future__ import annotations

from unittest import mock

from flotta_admin.backups.restoring import restored_tables
from flotta_cluster.errors import PreconditionFailed

from tests.harness.cluster.whole_cluster import running

DAY_MS = 86_400_000


async def test_restore_resumes_only_with_its_extension_and_says_so(tmp_path):
    async with running(tmp_path / "data", nodes=1, backup_dir=tmp_path / "backups") as cluster:
        await cluster.create(1, 1)
        await cluster.client.put("short", "1", ttl_ms=DAY_MS)
        await cluster.client.put("lasting", "1")
        await cluster.client.set_table_options("default", default_ttl_ms=7 * DAY_MS)
        saved = await cluster.client.get("short")
        await cluster.ended(await cluster.order("/admin/backups", directory="b"))

        async def restore(**fields):
            copy = {"directory": "b", "tables": ["default"], "names": {"default": "copy"}}
            return await cluster.ended(await cluster.order("/admin/restores", **copy, **fields))

        with mock.patch.object(restored_tables, "finish", side_effect=PreconditionFailed("interrupted")):
            assert "interrupted" in (await restore(extend_ttls_ms=DAY_MS))["outcome"]
        assert "pass the --extend-ttls of the first attempt" in (await restore())["outcome"]
        await restore(extend_ttls_ms=DAY_MS)
        assert (await cluster.client.table("copy").get("short")).expire_time_ms == saved.expire_time_ms + DAY_MS

        copy = cluster.client.table("copy")
        await copy.put("new", "1")
        lasting, new = await copy.get_many(["lasting", "new"])
        assert (lasting.expire_time_ms, new.expire_time_ms - new.update_time_ms) == (0, 7 * DAY_MS)
