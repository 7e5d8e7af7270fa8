"""The commands of docs/contributing/releasing.md, run as written in a clone, make a release."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from scripts.release import FEATURES

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/contributing/releasing.md").read_text()
ELSEWHERE = ("make test", "make mixed-releases", "make dist", "git push")
ELSEWHERE += ("make kubernetes-test", "make alerts-test")
"""They take minutes, or change another place. That these targets and files are there, other tests see."""
pytestmark = pytest.mark.system


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """Of what is committed, with the files of this checkout that a release needs."""
    subprocess.run(["git", "clone", "--quiet", ROOT, tmp_path / "clone"], check=True)
    scripts = ("Makefile", "version.py", "scripts/release.py", "scripts/build.py")
    for name in (*scripts, FEATURES, "README.md", "docker-compose.yml"):
        text = re.sub("^RELEASE = .*", 'RELEASE = "0.2.0"', (ROOT / name).read_text(), flags=re.MULTILINE)
        text = re.sub("^FLOOR_RELEASE: .*", 'FLOOR_RELEASE: Final = "0.2.0"', text, flags=re.MULTILINE)
        (tmp_path / "clone" / name).write_text(text)
    (tmp_path / "clone" / "CHANGELOG.md").write_text(
        "# Changelog\n\n## Unreleased\n\n- News.\n\n## 0.2.0 - 2026-12-23\n"
    )
    return tmp_path / "clone"


def run(command: str, folder: Path) -> subprocess.CompletedProcess[str]:
    environ = {name: value for name, value in os.environ.items() if not name.startswith("MAKE")}
    environ["MAKE"] = "echo make"  # the recording needs a build; tests/releases checks the recorders
    for role in ("AUTHOR", "COMMITTER"):
        environ |= {f"GIT_{role}_NAME": "nobody", f"GIT_{role}_EMAIL": "nobody@localhost"}
    return subprocess.run(["bash", "-c", command], cwd=folder, env=environ, capture_output=True, text=True, check=False)


def test_the_documented_commands_make_a_release(clone: Path) -> None:
    blocks = re.findall(r"^ *```sh\n(.*?)^ *```", PAGE, re.MULTILINE | re.DOTALL)
    commands = [line.strip() for block in blocks for line in block.splitlines()]
    mine = [command for command in commands if not command.startswith(ELSEWHERE)]
    assert len(mine) >= 3
    printed = ""
    for command in mine:
        done = run(command, clone)
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        printed += done.stdout
    assert "make record-release VERSION=0.3.0" in printed
    shown = run("git status --short; git show HEAD:version.py HEAD:README.md HEAD:docker-compose.yml", clone).stdout
    assert 'RELEASE = "0.3.0"' in shown and "[release 0.3.0](CHANGELOG.md)" in shown and ":-flotta:0.3.0}" in shown
    assert run("python3 version.py", clone).stdout == "0.3.0\n"
    assert run("scripts/publish.sh check v0.3.0", clone).returncode == 0
    changed = run("echo >> native/src/lib.rs; scripts/publish.sh check v0.3.0", clone)
    assert changed.returncode == 1 and "these sources are 0.3.0+s" in changed.stderr
    changelog = (clone / "CHANGELOG.md").read_text()
    assert re.search(r"## Unreleased\n\n## 0\.3\.0 - \d{4}-\d\d-\d\d\n\n- News\.\n\n## 0\.2\.0", changelog), changelog


def test_invalid_next_version_changes_nothing(clone: Path) -> None:
    before = run("git diff", clone).stdout
    for number in ("", "0.2", "0.2.0", "0.1.9", "v0.3.0", "0.3.0-rc1", "0.03.0"):
        done = run(f"make release VERSION={number}", clone)
        assert done.returncode != 0 and "it must be three numbers such as 1.2.3, and above 0.2.0" in done.stderr
    assert run("git diff", clone).stdout == before
    (clone / "CHANGELOG.md").write_text("# Changelog\n\n## Unreleased\n\n## 0.2.0 - 2026-12-23\n\n- Old.\n")
    done = run("make release VERSION=0.3.0", clone)
    assert done.returncode != 0 and "nothing under" in done.stderr
