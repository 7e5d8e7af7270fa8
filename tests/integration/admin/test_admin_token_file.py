"""`may-restart` refuses a process that could not read its internal token at the next start."""

from __future__ import annotations

from tests.harness.cluster.whole_cluster import SHARED, running
from tests.harness.waiting import until


async def test_missing_token_file_blocks_restarts_until_it_returns(tmp_path, monkeypatch):
    file = tmp_path / "token"
    file.write_text(SHARED["internal_token"])
    monkeypatch.delitem(SHARED, "internal_token")
    monkeypatch.setitem(SHARED, "internal_token_file", file)
    async with running(tmp_path / "data", nodes=1, backup_dir=None) as cluster:
        await cluster.create(1, 1)

        async def verdicts():
            names = ("node-1", "c", f"127.0.0.1:{cluster.gateway.port}")
            return [(await cluster.web.get(f"/admin/may-restart/{name}")).json() for name in names]

        def is_refused(verdict):
            return any(f"internal_token_file {file} cannot be read" in reason for reason in verdict.get("reasons", ()))

        file.unlink()
        await until(verdicts, accept=lambda answers: all(map(is_refused, answers)))
        await cluster.client.put("still", "serving")
        file.write_text("a-rotated-token")
        await until(verdicts, accept=lambda answers: all(answer["may_restart"] for answer in answers))
