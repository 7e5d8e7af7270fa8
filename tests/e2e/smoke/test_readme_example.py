"""`make dev` serves the README's Python example."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.harness.cluster.process_cluster import ROOT
from tests.harness.docs.manual_examples import EXPECTED, code_of
from tests.harness.processes.warning_filters import WARNINGS_AS_ERRORS


def test_first_readme_command_serves_the_python_example(tmp_path: Path) -> None:
    page = (ROOT / "README.md").read_text()
    command = code_of(page, "sh").splitlines()[0]
    program = code_of(page, "python")
    (tmp_path / "program").write_text(program)
    environ = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTTA_", "KVDB_", "MAKE"))}
    environ |= {
        "ARGS": f"--data {tmp_path / 'data'} --gateway-port 0 --admin-port 0 --regatta-port 0",
        "FLOTTA_DATA": str(tmp_path / "data"),
        "XDG_CONFIG_HOME": str(tmp_path),
    }
    with subprocess.Popen(
        ["bash", "-c", command], cwd=ROOT, env=environ, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as server:
        try:
            assert server.stdout is not None
            assert any(line.startswith("Stop it") for line in server.stdout), "it did not start"
            python = [sys.executable, str(tmp_path / "program")]
            done = subprocess.run(python, env=environ | WARNINGS_AS_ERRORS, capture_output=True, text=True, timeout=60)
            assert done.returncode == 0, done.stdout + done.stderr
            assert done.stdout.splitlines() == EXPECTED.findall(program) == ["[30]"]
        finally:
            os.killpg(server.pid, signal.SIGINT)  # Ctrl-C
