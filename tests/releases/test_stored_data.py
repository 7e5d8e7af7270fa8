"""The stored data of each release opens whole. `record_data.py` made the recordings with the releases themselves."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.releases.recording import data_checks as checks
from tests.releases.recording.data_files import FOLDER, SUFFIX, describe, name_of, recordings

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
RECORDED_BYTES_MAX = 15_000_000


def having(part: str) -> list[Path]:
    return [recording for recording in recordings() if part in describe(recording)]


@pytest.mark.parametrize("recording", having("cluster"), ids=name_of)
async def test_killed_cluster_opens_and_finishes_its_work(recording: Path, tmp_path: Path) -> None:
    await checks.check_cluster(recording, tmp_path)


async def test_old_cluster_gets_new_features_while_a_node_stays_dead(tmp_path: Path) -> None:
    await checks.check_cluster_without("node-3", FOLDER / f"v0.4.0{SUFFIX}", tmp_path)


@pytest.mark.parametrize("recording", having("embedded"), ids=name_of)
def test_embedded_database_opens(recording: Path, tmp_path: Path) -> None:
    checks.check_embedded(recording, tmp_path)


@pytest.mark.parametrize("recording", having("server"), ids=name_of)
def test_server_opens(recording: Path, tmp_path: Path) -> None:
    checks.check_server(recording, tmp_path, "server")


@pytest.mark.parametrize("recording", having("held"), ids=name_of)
def test_server_with_a_held_upgrade_opens(recording: Path, tmp_path: Path) -> None:
    checks.check_server(recording, tmp_path, "held")


def test_every_release_is_recorded() -> None:
    released = re.findall(r"^## (\d+\.\d+\.\d+) - ", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert "0.2.0" in released
    assert {"4eb2140", *(f"v{number}" for number in released)} <= set(map(name_of, recordings()))
    assert sum(recording.stat().st_size for recording in recordings()) < RECORDED_BYTES_MAX


@pytest.mark.nightly
@pytest.mark.system
async def test_current_release_opens_its_own_recording(tmp_path: Path) -> None:
    """So that `make release` can record it."""
    words = ("-m", "tests.releases.record_data", "current", "--folder", tmp_path)
    await asyncio.to_thread(subprocess.run, [sys.executable, *words], cwd=ROOT, check=True)
    recording = tmp_path / f"current{SUFFIX}"
    await checks.check_cluster(recording, tmp_path)
    checks.check_embedded(recording, tmp_path)
    checks.check_server(recording, tmp_path, "server")
    checks.check_server(recording, tmp_path, "held")
