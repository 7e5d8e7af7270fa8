"""A release has a plain version, and every other source tree has a version of its own."""

import re
import tomllib

import pytest
from flotta_cluster.features import FLOOR, FLOOR_RELEASE

import version
from native import build_backend
from scripts import release
from scripts.generate import native, sync_client


@pytest.fixture
def released(tmp_path, monkeypatch):
    monkeypatch.setattr(version, "ROOT", tmp_path)
    monkeypatch.setattr(version, "generated_rust", dict)
    for path in (*version.all_sources(), tmp_path / "native/src/lib.rs", tmp_path / "services/app.py"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("source\n")
    monkeypatch.setattr(version, "RELEASE_HASHES", release.source_hashes())
    return tmp_path


def test_release_is_plain_in_windows_and_mac_checkouts(released):
    for path in version.all_sources():
        path.write_bytes(b"source\r\n")
    (released / "services/static").mkdir()
    (released / "services/static/.DS_Store").touch()
    assert version.version() == version.native_version() == version.RELEASE


def test_python_change_keeps_the_native_version(released):
    (released / "services/app.py").write_text("changed")
    assert version.version() != version.native_version() == version.RELEASE


def test_only_modules_written_by_hand_change_the_version(released, monkeypatch):
    package = released / "clients/python/flotta"
    for side in ("_async", "_sync"):
        (package / side).mkdir(parents=True)
    (package / "_async/client.py").write_text("source\n")
    monkeypatch.setattr(version, "RELEASE_HASHES", release.source_hashes())
    sync_client.generate(package)
    assert (package / "_sync/client.py").exists()
    assert version.version() == version.RELEASE
    (package / "_sync/connection.py").write_text("source\n")
    assert version.version() != version.RELEASE


def test_each_rust_change_gives_both_packages_new_versions(released):
    versions = set()
    for text in "ab":
        (released / "native/src/lib.rs").write_text(text)
        versions |= {version.version(), version.native_version()}
    assert len(versions) == 4
    assert all(re.fullmatch(r"\d+\.\d+\.\d+\+s[0-9a-f]{8}", text) for text in versions)


def test_crate_copy_has_its_version_and_needs_only_maturin(tmp_path):
    build_backend.copy_crate(tmp_path)
    project = tomllib.loads((tmp_path / "pyproject.toml").read_text())
    assert project["project"]["version"] == version.native_version()
    assert project["build-system"]["build-backend"] == "maturin"
    packed = {path.name: path.read_text() for path in (tmp_path / "generated").iterdir()}
    assert packed == version.generated_rust()


@pytest.mark.parametrize(("name", "prefix"), release.MENTIONS.items())
def test_tracked_files_contain_the_plain_release(name, prefix):
    numbers = re.findall(f"{prefix}({release.MENTION})", (version.ROOT / name).read_text(), re.MULTILINE)
    assert set(numbers) == {version.RELEASE}


def test_changelog_has_the_release():
    assert f"\n## {version.RELEASE} " in (version.ROOT / "CHANGELOG.md").read_text()


@pytest.mark.parametrize(("folder", "sources"), [("", version.all_sources), ("native", version.native_sources)])
def test_uv_watches_all_files_that_change_the_version(folder, sources):
    project = version.ROOT / folder
    patterns = tomllib.loads((project / "pyproject.toml").read_text())["tool"]["uv"]["cache-keys"]
    watched = {path.resolve() for pattern in patterns for path in project.glob(pattern)}
    assert {*sources(), *native.generate().inputs, version.ROOT / "version.py"} <= watched


def test_minor_release_needs_the_one_before_it_as_its_floor(monkeypatch):
    features = (version.ROOT / release.FEATURES).read_text()
    major, minor, _ = release.parts(FLOOR_RELEASE)
    monkeypatch.setattr(release, "RELEASE", f"{major}.{minor}.1")
    release.check_floor(f"{major}.{minor + 1}.0", features)
    monkeypatch.setattr(release, "RELEASE", f"{major}.{minor + 1}.0")
    release.check_floor(f"{major}.{minor + 1}.1", features)
    with pytest.raises(ValueError, match=f"the floor is older than {major}.{minor + 1}.0"):
        release.check_floor(f"{major}.{minor + 2}.0", features)


def test_floor_is_the_level_of_its_release():
    entry = (version.ROOT / "CHANGELOG.md").read_text().partition(f"\n## {FLOOR_RELEASE} ")[2]
    assert re.search(r"The release level is (\d+)", entry)[1] == str(FLOOR)
