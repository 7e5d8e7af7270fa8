"""The commands of docs/how-to/install/install.md install Flotta without a checkout, from a git URL and from a folder of
packages. Each uses a new environment.

With COMPILE=1 (which takes minutes) the commands run exactly as written. Otherwise the native module
is the one that `make build` has compiled, the embedded database comes with the server parts, only the installation from
packages starts a server, and the folder of packages is left to the compose test, whose image is installed from one.
INTO names the target Python; by default it is the one that runs this.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import httpx
import pytest

from version import native_version

pytestmark = pytest.mark.system
ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/how-to/install/install.md").read_text()
(EMBEDDED,) = re.findall("^pip install .*", (ROOT / "docs/how-to/embedded/embed.md").read_text(), re.MULTILINE)
SDK, SERVER, PACKAGES = [shlex.split(line, comments=True) for line in re.findall("^pip install .*", PAGE, re.MULTILINE)]


NATIVE = "flotta-native @ git+URL#subdirectory=native"
SDK_PROGRAM = """
from flotta import Client

with Client() as client:
    client.put("oldest", "one")
    print(client.get("oldest").value)
    with client.watch("oldest") as changes:
        client.put("oldest", "two")
        print(next(changes).rows)
"""
TYPED_PROGRAM = """
from flotta import Client

reveal_type(Client().get("key"))
"""


WHOLE = os.environ.get("COMPILE") == "1"
PYTHON = os.environ.get("INTO") or sys.executable


def compiled() -> str:
    """The native half that `make build` has made."""
    return str(next((ROOT / "build").glob(f"native*/flotta_native-{native_version()}-*.whl")))


def native_half() -> str:
    """What stands for it in a command."""
    return NATIVE if WHOLE else compiled()


class Place:
    """A machine that has Python, and a folder. Its environment has no pip: this one's installs there."""

    def __init__(self, folder: Path, repository: Path) -> None:
        self.folder = folder
        self._url = f"git+file://{repository}"
        subprocess.run([PYTHON, "-m", "venv", "--without-pip", folder / "venv"], check=True)
        kept = {k: v for k, v in os.environ.items() if not k.startswith(("FLOTTA_", "KVDB_", "PYTHON", "VIRTUAL"))}
        native = {"CARGO_TARGET_DIR": str(ROOT / "native" / "target"), "MATURIN_PEP517_ARGS": "--profile quick"}
        self.environ = kept | native | {"XDG_CONFIG_HOME": str(folder), "PIP_COMPILE": "0"}  # most is never imported

    def run(self, name: str, *words: str, code: int = 0) -> str:
        """What a command of the environment printed, its errors included."""
        return self._done([self.folder / "venv" / "bin" / name, *words], code)

    def pip(self, *words: str) -> None:
        arguments = (native_half() if word == NATIVE else word for word in words)
        command = [sys.executable, "-m", "pip", "--python", self.folder / "venv"]
        self._done(
            [*command, *(word.replace("git+URL", self._url) for word in arguments), "--disable-pip-version-check"]
        )

    def _done(self, command: list[str | Path], code: int = 0) -> str:
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=self.environ,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert done.returncode == code, done.stdout[-4000:]
        return done.stdout

    def has_types(self) -> None:
        """A type checker reads the blocking client, which only the build has made."""
        python = self.folder / "venv" / "bin" / "python"
        options = ["--config-file=", "--strict", "--python-executable", str(python)]
        output = self._done([sys.executable, "-m", "mypy", *options, "-c", TYPED_PROGRAM])
        assert "flotta.models.Entry" in output, output

    def serves(self) -> None:
        """`flotta dev` runs, and keeps what it is given."""
        words = ["dev", "--data", "data", "--gateway-port", "0", "--admin-port", "0"]
        command = [self.folder / "venv" / "bin" / "flotta", *words]
        with subprocess.Popen(command, cwd=self.folder, env=self.environ, stdout=subprocess.PIPE, text=True) as server:
            try:
                assert server.stdout is not None
                assert any(line.startswith("Stop it") for line in server.stdout), "flotta dev did not start"
                self.environ["FLOTTA_DATA"] = str(self.folder / "data")
                self.run("flotta", "put", "greeting", "hello")
                assert self.run("flotta", "get", "greeting") == "hello\n"
            finally:
                server.terminate()


def installed_from_packages(cloned: Place, folder: Path, repository: Path) -> str:
    """The version that is there then. As `make wheels` does, but of a clone: others use this folder meanwhile."""
    wheels = ["--wheel-dir", str(folder / "packages" / "wheels"), "--constraint", str(ROOT / "constraints.txt")]
    cloned.pip("wheel", *wheels, *SERVER[2:])
    copied = Place(folder / "packages", repository)
    copied.pip(*PACKAGES[1:])
    copied.serves()
    return copied.run("flotta", "--version")


@pytest.mark.timeout(1800)
@pytest.mark.nightly
def test_the_documented_commands_install_what_they_say(tmp_path: Path) -> None:
    repository = tmp_path / "repository"
    subprocess.run(["git", "clone", "--quiet", ROOT, repository], check=True)
    cloned = Place(tmp_path / "git", repository)
    cloned.pip(*SDK[1:])
    cloned.has_types()
    before = cloned.run("flotta", "--version")
    output = cloned.run("flotta-gateway", "--help", code=2)
    assert "the server packages are not installed" in output
    assert f'"flotta[server] @ git+file://{repository}@' in output

    if WHOLE:
        cloned.pip(*shlex.split(EMBEDDED)[1:])
        assert cloned.run("python", str(ROOT / "examples" / "one_node.py")) == "b'hello'\n"

    with (repository / "clients" / "python" / "flotta" / "__init__.py").open("a") as module:
        module.write("# a change\n")
    author = ["-c", "user.name=nobody", "-c", "user.email=nobody@localhost"]
    subprocess.run(["git", "-C", repository, *author, "commit", "--quiet", "--all", "--message", "Change"], check=True)
    cloned.pip(*SERVER[1:])
    after = cloned.run("flotta", "--version")
    assert after != before and "+s" in after, "pip left the old one in place"
    assert cloned.run("python", str(ROOT / "examples" / "one_node.py")) == "b'hello'\n"
    if WHOLE:
        cloned.serves()
        assert installed_from_packages(cloned, tmp_path, repository) == after


def check_oldest_dependencies(place: Place, wheel: Path, data: Path) -> None:
    """The bare install works with the minimum version of each dependency, and without grpcio. `data`: the directory of
    a running `flotta dev`."""
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    place.pip("install", str(wheel), *(requirement.replace(">=", "==") for requirement in declared))
    place.environ["FLOTTA_DATA"] = str(data)
    assert "No module named 'grpc'" in place.run("python", "-c", "import grpc", code=1)
    assert place.run("python", "-W", "error", "-c", SDK_PROGRAM) == "b'one'\n[(b'oldest', b'two')]\n"
    assert place.run("flotta", "get", "oldest") == "two\n"
    assert "oldest" in place.run("flotta", "scan", "--prefix", "old")
    assert "replication factor" in " ".join(place.run("flotta", "status").split())  # the line may be wrapped
    assert "may-restart" in place.run("flotta", "--help")


def check_sdist(place: Place, repository: Path, wheel: Path) -> None:
    """A wheel that is built from the sdist has the same version and files as one that is built from the clone."""
    build = [sys.executable, "-m", "hatchling", "build", "--directory", place.folder, "--target"]
    subprocess.run([*build, "sdist"], cwd=repository, env=place.environ, check=True)
    (sdist,) = place.folder.glob("flotta-*.tar.gz")
    subprocess.run(["tar", "--extract", "--file", sdist], cwd=place.folder, check=True)
    unpacked = place.folder / sdist.name.removesuffix(".tar.gz")
    subprocess.run([*build, "wheel"], cwd=unpacked, env=place.environ, check=True)
    assert checksums(place.folder / wheel.name) == checksums(wheel)


def checksums(wheel: Path) -> dict[str, int]:
    with zipfile.ZipFile(wheel) as archive:
        return {member.filename: member.CRC for member in archive.infolist()}


def check_console(address: str) -> None:
    """The first page opens, and everything that it loads comes from the same service."""
    with httpx.Client(follow_redirects=True, trust_env=False, timeout=60) as web:
        page = web.get(address)
        assert "Sign out" in page.text
        loaded = re.findall(r'<(?:link|script|img)[^>]* (?:href|src)="([^"]+)"', page.text)
        assert len(loaded) > 3
        for link in loaded:
            assert link.startswith("static/") and web.get(page.url.join(link)).status_code == 200, link


def test_a_clone_with_packages_serves_without_a_compiler(tmp_path: Path) -> None:
    """`make dev` installs what `make wheels` has made of the same sources. The oldest dependencies, the types and the
    sdist are checked here, to share the wheel and the server."""
    repository = tmp_path / "repository"
    subprocess.run(["git", "clone", "--quiet", ROOT, repository], check=True)
    place = Place(tmp_path / "git", repository)
    packages = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-build-isolation", ".[server]", compiled(), "pip"]
    options = ["--wheel-dir", "dist/wheels", "--constraint", "constraints.txt"]
    subprocess.run([*packages, *options], cwd=repository, env=place.environ, check=True)
    environ = place.environ | {
        "PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin",
        "ARGS": f"--data {tmp_path / 'data'} --gateway-port 0 --admin-port 0 --regatta-port 0",
        "FLOTTA_DATA": str(tmp_path / "data"),
    }
    command = ["make", "--no-print-directory", "dev"]
    with subprocess.Popen(command, cwd=repository, env=environ, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            assert "the packages of dist/wheels are installed" in next(server.stdout)
            assert any(line.startswith("Stop it") for line in server.stdout), "flotta dev did not start"
            put = [repository / ".venv" / "bin" / "flotta", "put", "greeting", "hello"]
            assert subprocess.run(put, env=environ, capture_output=True, check=True).stdout.startswith(b"version ")
            console = [repository / ".venv" / "bin" / "flotta", "console"]
            check_console(
                subprocess.run(console, env=environ, capture_output=True, check=True, text=True).stdout.strip()
            )
            (wheel,) = (repository / "dist" / "wheels").glob("flotta-*.whl")
            oldest = Place(tmp_path / "oldest", repository)
            check_oldest_dependencies(oldest, wheel, tmp_path / "data")
        finally:
            server.terminate()
    oldest.has_types()
    check_sdist(place, repository, wheel)


@pytest.mark.timeout(1800)
@pytest.mark.nightly
def test_the_readme_installs_from_a_clone(tmp_path: Path) -> None:
    commands = re.findall("^pip install .*", (ROOT / "README.md").read_text(), re.MULTILINE)
    sdk, server = (shlex.split(command, comments=True)[1:] for command in commands)
    repository = tmp_path / "repository"
    subprocess.run(["git", "clone", "--quiet", ROOT, repository], check=True)
    place = Place(repository, repository)
    place.pip(*sdk)
    assert "the server packages are not installed" in place.run("flotta-gateway", "--help", code=2)
    place.pip(*(compiled() if word == "./native" and not WHOLE else word for word in server))
    assert place.run("python", str(ROOT / "examples" / "one_node.py")) == "b'hello'\n"
