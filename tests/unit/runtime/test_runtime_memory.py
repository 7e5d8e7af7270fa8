"""Memory limits of containers."""

from __future__ import annotations

from pathlib import Path

from flotta_runtime.process.memory import available_bytes

MIB = 1 << 20


def test_lowest_cgroup_limit_applies(tmp_path: Path) -> None:
    own = tmp_path / "own"
    own.write_text("0::/system.slice/flotta.service\n")
    assert available_bytes(tmp_path, own) == available_bytes(tmp_path, tmp_path / "none") > 64 * MIB
    folder = tmp_path / "system.slice" / "flotta.service"
    folder.mkdir(parents=True)
    (folder / "memory.max").write_text("max\n")
    (tmp_path / "system.slice" / "memory.max").write_text(f"{48 * MIB}\n")
    assert available_bytes(tmp_path, own) == 48 * MIB
    (folder / "memory.max").write_text(f"{32 * MIB}\n")
    assert available_bytes(tmp_path, own) == 32 * MIB


def test_the_throttling_limit_counts_on_request(tmp_path: Path) -> None:
    own = tmp_path / "own"
    own.write_text("0::/flotta.service\n")
    (tmp_path / "flotta.service").mkdir()
    (tmp_path / "flotta.service" / "memory.max").write_text(f"{48 * MIB}\n")
    for high, expected_mib in (("max", 48), (64 * MIB, 48), (32 * MIB, 32)):
        (tmp_path / "memory.high").write_text(f"{high}\n")
        assert available_bytes(tmp_path, own, unthrottled=True) == expected_mib * MIB
        assert available_bytes(tmp_path, own) == 48 * MIB


def test_cgroup_v1_limit_applies(tmp_path: Path) -> None:
    own = tmp_path / "own"
    own.write_text("9:cpu:/a\n8:memory:/docker/b\n")
    folder = tmp_path / "memory" / "docker" / "b"
    folder.mkdir(parents=True)
    (folder / "memory.limit_in_bytes").write_text(str(16 * MIB))
    assert available_bytes(tmp_path, own) == 16 * MIB
