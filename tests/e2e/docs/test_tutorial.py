"""The example applications, the tutorial's shop, Conduit and metering, and the pytest fixtures that their tests use."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx

from tests.harness.cluster.process_cluster import ROOT
from tests.harness.processes.warning_filters import WARNINGS_AS_ERRORS

EXAMPLES = ROOT / "examples"
FOR_PYTEST = {"PYTHONWARNINGS": ""}
"""The warnings of pytest's plugins are UserWarnings too, and its own filters can name Flotta's class."""


def blocks(language: str, path: str = "docs/tutorial/tutorial.md") -> list[str]:
    page = (ROOT / path).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.MULTILINE | re.DOTALL)


def printed_files() -> dict[str, str]:
    *shop, tests = blocks("python")
    return {"shop.py": "\n\n".join(shop), "test_shop.py": tests}


@contextmanager
def serving(command: str, ready: str, folder: Path, environ: dict[str, str]) -> Iterator[str]:
    """Runs a server, and gives its first line that contains `ready`."""
    with subprocess.Popen(
        command.split(), cwd=folder, env=environ, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as server:
        try:
            assert server.stdout is not None
            output = ""
            while ready not in (line := server.stdout.readline()):
                assert line, output
                output += line
            yield line
        finally:
            server.kill()


def output_of(command: str, folder: Path, environ: dict[str, str]) -> str:
    done = subprocess.run(command.split(), cwd=folder, env=environ, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextmanager
def dev_server(command: str, folder: Path) -> Iterator[dict[str, str]]:
    """Gives the environment for the server's clients, in which Flotta's warnings are errors."""
    environ = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTTA_", "KVDB_"))}
    environ |= {"PATH": f"{Path(sys.executable).parent}:{environ['PATH']}", "no_proxy": "127.0.0.1"}
    environ |= {"XDG_CONFIG_HOME": str(folder), "PYTEST_ADDOPTS": f"--basetemp={folder / 'base'}"}
    with serving(f"{command} --gateway-port 0 --admin-port 0 --regatta-port 0", "Stop it", folder, environ):
        gateway = json.loads((folder / "flotta-data" / "endpoints.json").read_text())["gateway"]
        environ["FLOTTA_URL"] = f"flotta://{gateway}"
        yield environ | WARNINGS_AS_ERRORS


def run_earlier_pages(folder: Path, environ: dict[str, str]) -> None:
    """Leaves the data of the examples that a reader has tried before the tutorial."""
    for page in ("README.md", "docs/tutorial/quickstart.md"):
        (example,) = blocks("python", page)
        (folder / "hello.py").write_text(example)
        output_of("python hello.py", folder, environ)


def test_tutorial_runs_as_printed_after_the_earlier_pages(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(printed_files()["shop.py"])
    shutil.copy(EXAMPLES / "shop" / "test_shop.py", tmp_path)
    flotta, deployment, worker, tests = blocks("sh")
    migrate, uvicorn = deployment.splitlines()
    (requests,) = blocks("pycon")
    with dev_server(flotta, tmp_path) as environ:
        run_earlier_pages(tmp_path, environ)
        output_of(migrate, tmp_path, environ)
        with serving(uvicorn.replace("8000", "0"), "running on", tmp_path, environ) as line:
            (address,) = re.findall(r"http://(\S+)", line)
            (tmp_path / "requests").write_text(requests.replace("localhost:8000", address))
            assert "8 passed" in output_of("python -m doctest -v requests", tmp_path, environ)
        assert output_of(f"{worker} --burst", tmp_path, environ) == "To ann: Order 7 is paid.\n"
        environ |= FOR_PYTEST | {"FLOTTA_TOKEN": "of-another-cluster"}
        assert "7 passed" in output_of(f"{tests} -W error::flotta.FlottaWarning", tmp_path, environ)


def test_environment_of_the_examples_makes_a_warning_an_error() -> None:
    program = "import flotta, warnings; warnings.warn('planted', flotta.FlottaWarning)"
    done = subprocess.run([sys.executable, "-c", program], env=WARNINGS_AS_ERRORS, capture_output=True, text=True)
    assert done.returncode == 1
    assert done.stderr.endswith("FlottaWarning: planted\n")


def test_fixtures_import_flotta_lazily() -> None:
    program = "import sys, flotta_pytest; print([name for name in sys.modules if name.startswith('flotta')])"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "['flotta_pytest']\n"


def test_the_tutorial_shows_the_code_of_the_shop() -> None:
    for name, code in printed_files().items():
        assert (EXAMPLES / "shop" / name).read_text().partition('"""\n\n')[2].startswith(code)


def test_metering_passes_its_tests(tmp_path: Path) -> None:
    shutil.copytree(EXAMPLES / "metering", tmp_path, dirs_exist_ok=True)
    environ = os.environ | FOR_PYTEST | {"PYTEST_ADDOPTS": f"--basetemp={tmp_path / 'base'}"}
    assert "6 passed" in output_of(f"{sys.executable} -m pytest -W error::flotta.FlottaWarning", tmp_path, environ)


def test_conduit_runs_as_its_readme_says(tmp_path: Path) -> None:
    shutil.copytree(EXAMPLES / "conduit", tmp_path, dirs_exist_ok=True)
    migrate, uvicorn, worker, tests = blocks("sh", "examples/conduit/README.md")
    user = {"username": "ann", "email": "ann@example.com", "password": "correct horse"}
    draft = {"title": "One", "description": "About it", "body": "All about it", "tagList": ["cats"]}
    with dev_server("flotta dev", tmp_path) as environ:
        environ["CONDUIT_SECRET"] = "s" * 32
        output_of(migrate, tmp_path, environ)
        with serving(uvicorn.replace("8000", "0"), "running on", tmp_path, environ) as line:
            (url,) = re.findall(r"http://\S+", line)
            with httpx.Client(base_url=f"{url}/api", trust_env=False, timeout=30) as web:
                token = web.post("/users", json={"user": user}).json()["user"]["token"]
                web.post("/articles", json={"article": draft}, headers={"Authorization": f"Token {token}"})
                output_of(f"{worker} --burst", tmp_path, environ)
                assert web.get("/tags").json() == {"tags": ["cats"]}
    assert "10 passed" in output_of(tests, tmp_path, environ | FOR_PYTEST)  # its pytest.ini has the filter
