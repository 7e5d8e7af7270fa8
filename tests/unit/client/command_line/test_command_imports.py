"""Commands start quickly, because they import only what they need."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

UNUSED = {
    *("grpc", "pydantic", "http", "tomllib", "difflib", "email", "importlib.metadata", "shellingham", "rich.progress"),
    *("flotta_dev", "flotta._core.fixtures.isolation", "flotta._sync", "flotta.command_line.admin_api"),
}
UNUSED_FOR_KEYS = UNUSED | {"rich", "flotta.command_line.overview"}
PROGRAM = """
import json, sys
from flotta.cli import main
try:
    main()
finally:
    print(json.dumps(sorted(sys.modules)), file=sys.stderr)
"""


@pytest.mark.parametrize(
    ("line", "unused"),
    [
        ("get k", UNUSED_FOR_KEYS),
        ("put k v", UNUSED_FOR_KEYS),
        ("del k", UNUSED_FOR_KEYS),
        ("--config /dev/null get k", UNUSED_FOR_KEYS - {"tomllib"}),
        ("status --coordinators 127.0.0.1:1", UNUSED | {"flotta._async.client"}),
    ],
)
def test_command_imports_only_what_it_needs(line: str, unused: set[str], tmp_path: Path) -> None:
    more = ["--gateway", "127.0.0.1:1", "--timeout", "50ms"]
    environ = {"XDG_CONFIG_HOME": str(tmp_path), "FLOTTA_DATA": str(tmp_path)}
    command = [sys.executable, "-c", PROGRAM, *line.split(), *more]
    ended = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=90)
    assert ended.returncode == 4, ended.stderr
    imported = set(json.loads(ended.stderr.splitlines()[-1]))
    assert "h2" in imported
    assert not imported & unused
