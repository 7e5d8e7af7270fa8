"""The admin key is changed without a restart, in the steps of docs/how-to/deploy/operate-services.md."""

from __future__ import annotations

import pytest
from flotta_admin.operations import key_files
from flotta_admin.settings import AdminSettings

from tests.harness.waiting import until
from tests.integration.admin.admin_support import KEY, TOKEN, admin, client, sign_in

NEW = "the new key"


@pytest.fixture
def paths(tmp_path):
    (tmp_path / "key").write_text(KEY + "\n")
    return {"api_key": None, "api_key_file": tmp_path / "key", "api_key_also_file": tmp_path / "new"}


async def test_rotation_accepts_both_keys_then_ends_old_sessions(cluster, paths, monkeypatch):
    monkeypatch.setattr(key_files, "POLL_S", 0.01)
    async with admin(cluster.addresses, **paths) as service, client(service) as web:

        async def code(key):
            return (await web.get("/admin/nodes", headers={"X-Admin-Api-Key": key})).status_code

        assert (await code(KEY), await code(NEW), await code("")) == (200, 401, 401)
        paths["api_key_also_file"].write_text(NEW + "\n")
        await until(lambda: code(NEW), accept=lambda status: status == 200)
        assert await code(KEY) == 200

        async with admin(cluster.addresses, **paths) as started_later, client(started_later) as other:
            await sign_in(other)  # these coordinators keep no sign-outs, so its record starts here
            await sign_in(web)
            assert (await web.get("/console/nodes")).status_code == 200
            other.cookies = web.cookies
            assert (await other.get("/console/nodes")).status_code == 200

        paths["api_key_also_file"].replace(paths["api_key_file"])
        await until(lambda: code(KEY), accept=lambda status: status == 401)
        assert await code(NEW) == 200
        assert (await web.get("/console/nodes")).status_code == 303


@pytest.mark.parametrize("content", [b"", b"two\nlines", b"\xff"])
def test_unusable_file_keeps_its_key_while_the_other_reloads(paths, content, capsys):
    paths["api_key_also_file"].write_text(NEW)
    keys = key_files.AdminKeys(AdminSettings(internal_token=TOKEN, **paths))
    assert keys.accepted == {KEY, NEW}
    paths["api_key_file"].write_bytes(content)
    paths["api_key_also_file"].write_text("\n")
    for _ in range(3):
        keys.refresh()
    assert keys.accepted == {KEY}
    assert "".join(capsys.readouterr()).count("api_key_file cannot be used") == 1


@pytest.mark.parametrize("setting", ["api_key_file", "api_key_also_file"])
@pytest.mark.parametrize("part", ["", "t"])
def test_a_file_that_is_being_written_changes_nothing(paths, setting, part):
    paths["api_key_also_file"].write_text(NEW)
    keys = key_files.AdminKeys(AdminSettings(internal_token=TOKEN, **paths))
    for content in (part, "third key"):
        paths[setting].write_text(content)
        keys.refresh()
        assert (keys.accepted, keys.notices()) == ({KEY, NEW}, {})
    keys.refresh()
    assert "third key" in keys.accepted and len(keys.accepted) == 2


async def test_unusable_key_file_raises_a_notice_until_fixed(cluster, paths, monkeypatch):
    monkeypatch.setattr(key_files, "POLL_S", 0.01)
    async with admin(cluster.addresses, **paths) as service:

        async def notice():
            return service._notices().get("admin-key-unusable", "")

        paths["api_key_file"].write_text("")
        await until(notice, accept=lambda text: "is empty. The previous key stays valid" in text)
        paths["api_key_file"].write_text(NEW)
        await until(notice, accept=lambda text: not text)


def test_unusable_second_key_fails_startup(paths):
    paths["api_key_also_file"].write_text("two\nlines")
    with pytest.raises(ValueError, match="api_key_also_file cannot be sent in a header: it has several lines"):
        AdminSettings(internal_token=TOKEN, **paths)
