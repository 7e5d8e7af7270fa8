"""The tutorial's shop, and the pytest fixtures that its tests use."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from process_cluster import ROOT

EXAMPLES = ROOT / "examples"


def test_the_tests_of_the_shop_pass_with_the_fixture(tmp_path: Path) -> None:
    shutil.copytree(EXAMPLES / "shop", tmp_path / "shop")
    elsewhere = {"FLOTTA_URL": "flotta://127.0.0.1:1", "FLOTTA_TOKEN": "of-another-cluster"}
    command = [sys.executable, "-m", "pytest", "-q", "--basetemp", str(tmp_path / "base"), "shop"]
    done = subprocess.run(
        command, cwd=tmp_path, env=os.environ | elsewhere, capture_output=True, text=True, timeout=110
    )
    assert done.returncode == 0 and "3 passed" in done.stdout, done.stdout + done.stderr


def test_the_fixtures_import_nothing_of_flotta_until_they_are_used() -> None:
    program = "import sys, flotta_pytest; print([name for name in sys.modules if name.startswith('flotta')])"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "['flotta_pytest']\n"


def test_the_tutorial_shows_the_code_of_the_shop() -> None:
    code = "".join(path.read_text() for path in (EXAMPLES / "shop").glob("*.py"))
    blocks = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs" / "tutorial.md").read_text(), re.MULTILINE | re.DOTALL)
    assert blocks and [block for block in blocks if block not in code] == []
