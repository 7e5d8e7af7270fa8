"""`make dev` takes the fastest available route to a `flotta dev` of these sources."""

from __future__ import annotations

from pathlib import Path

import pytest

from scripts import dev

VERSION, NATIVE_VERSION = "1.2.3+s0000000a", "1.2.3+s0000000b"


@pytest.fixture
def done(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """What was done, in an empty checkout with the packages of `make wheels`."""
    results: list[str] = []
    packages = tmp_path / "dist" / "wheels"
    packages.mkdir(parents=True)
    (packages / f"flotta-{VERSION}-py3-none-any.whl").touch()
    (packages / f"flotta_native-{NATIVE_VERSION}-cp311-abi3-linux_x86_64.whl").touch()
    (packages / "pip-26.0-py3-none-any.whl").touch()
    monkeypatch.setattr(dev, "version", lambda: VERSION)
    monkeypatch.setattr(dev, "native_version", lambda: NATIVE_VERSION)
    monkeypatch.setattr(dev, "ROOT", tmp_path)
    monkeypatch.setattr(dev, "PACKAGES", packages)
    monkeypatch.setattr(dev, "PACKAGES_STAMP", tmp_path / ".packages")
    monkeypatch.setattr(dev, "INSTALLED_STAMP", tmp_path / ".wheels")
    monkeypatch.setattr(dev, "check_tools", lambda *what: results.append(" ".join(["tools", *what])))
    monkeypatch.setattr(dev.venv, "create", lambda *place, **options: results.append("venv"))
    monkeypatch.setattr(dev, "run", lambda *words: results.append("install"))
    monkeypatch.setattr(dev, "build", lambda kind: results.append("build"))
    return results


def test_packages_matching_the_sources_are_installed_once(done: list[str]) -> None:
    dev.get_ready()
    assert done == ["tools python", "venv", "install"]
    dev.get_ready()
    assert len(done) == 3


def test_packages_of_other_sources_are_left_alone(done: list[str], tmp_path: Path) -> None:
    (package,) = (tmp_path / "dist" / "wheels").glob("flotta-*.whl")
    package.rename(package.with_name("flotta-1.2.3+s00000000-py3-none-any.whl"))
    dev.get_ready()
    assert done == ["tools", "build"]


def test_local_build_is_updated(done: list[str], tmp_path: Path) -> None:
    (tmp_path / ".packages").touch()
    dev.get_ready()
    assert done == ["tools", "build"]


def test_incompatible_packages_fall_back_to_a_build(
    done: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def unfit(*words: object) -> None:
        raise dev.BuildError("no matching distribution")

    monkeypatch.setattr(dev, "run", unfit)
    dev.get_ready()
    assert done == ["tools python", "venv", "tools", "build"]
    assert "do not fit this machine, so Flotta is built: no matching distribution" in capsys.readouterr().out
