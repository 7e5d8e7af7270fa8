"""The parts of the command line that depend on the operating system."""

import io
import os
import select
import socket
import subprocess
import sys
from types import SimpleNamespace
from unittest import mock

import pytest
from flotta import TlsFiles, cli
from flotta.bulk import atomic_files
from flotta.bulk.progress import ProgressLine
from flotta.command_line.admin_api import AdminApi

from tests.integration.portable.portable_gateway import ctrl_c_when

BINARY = bytes(range(256)) + b"\r\n\x1a\n"  # text mode changes line ends, and stops at Ctrl-Z
TEXT = "größe-鍵-🚀"


@pytest.fixture
def flotta(gateway, monkeypatch, tmp_path):
    """Runs a command in this process, with the system's defaults for redirected output. Returns that output."""

    def run(*words, code=0, output=tmp_path / "output"):
        with open(output, "w") as stdout, monkeypatch.context() as patch, pytest.raises(SystemExit) as ended:
            patch.setattr(sys, "stdout", stdout)
            patch.setattr(sys, "argv", ["flotta", *map(str, words)])
            cli.main()
        assert ended.value.code == code
        return b"" if isinstance(output, int) else output.read_bytes()

    with mock.patch.dict(os.environ):  # `main` sets variables
        yield run


def test_pipes_carry_binary_values_unchanged(gateway):
    def run(*words, stdin=b""):
        command = [sys.executable, "-m", "flotta", *words, "--timeout", "1m"]
        return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, check=True).stdout

    assert run("put", TEXT, stdin=BINARY) == b"version 1\n"
    assert gateway.rows == {TEXT.encode(): BINARY}
    assert run("get", TEXT, "--raw") == BINARY


def test_redirected_text_is_utf8_with_line_feeds(flotta, gateway):
    gateway.rows[TEXT.encode()] = b"v"
    assert flotta("scan") == f"{TEXT}\tv\n".encode()


def test_arguments_are_not_expanded(flotta, gateway):
    flotta("put", "--timeout=1m", "*", "~/%PATH%")
    assert gateway.rows == {b"*": b"~/%PATH%"}


def test_closed_pipe_is_not_an_error(flotta, gateway):
    gateway.rows[b"k"] = b"v"
    reader, writer = os.pipe()
    os.close(reader)
    flotta("scan", output=writer)


@pytest.mark.parametrize("name", ["größe.csv", "rows.jsonl"])
def test_export_and_load_keep_all_bytes(flotta, gateway, tmp_path, name):
    rows = {b"binary": BINARY, TEXT.encode(): b"one\r\ntwo\nthree"}
    gateway.rows |= rows
    (file := tmp_path / name).write_text("an older export")
    flotta("export", file)
    assert flotta("export", *["--csv"] * name.endswith("csv")) == file.read_bytes()
    gateway.rows.clear()
    assert flotta("load", file) == b"2 rows\n"
    assert gateway.rows == rows
    assert not list(tmp_path.glob(f"{name}.*"))


def test_file_is_replaced_after_its_reader_closes(tmp_path, monkeypatch):
    (path := tmp_path / "journal").write_bytes(b"old")
    with path.open("rb") as scanner:
        monkeypatch.setattr(atomic_files, "time", SimpleNamespace(sleep=lambda _: scanner.close()))
        with atomic_files.atomic_file(path) as file:
            file.write(b"new")
    assert path.read_bytes() == b"new"


def test_ctrl_c_ends_watch_with_a_token(flotta, gateway, tmp_path, capsys):
    gateway.rows[b"k"] = b"v"
    (output := tmp_path / "changes").touch()
    with ctrl_c_when(output.read_bytes):
        assert flotta("watch", output=output) == b"put\tk\tv\n"
    assert "continue with --after" in capsys.readouterr().err


def test_ctrl_c_interrupts_admin_request():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        api = AdminApi(f"http://localhost:{silent.getsockname()[1]}", "", 3_600_000, TlsFiles())
        with ctrl_c_when(lambda: select.select([silent], [], [], 0)[0]), pytest.raises(KeyboardInterrupt):
            api.get("admin", "check")


def test_config_file_is_found_in_home_directory(flotta, gateway, tmp_path, monkeypatch):
    for name in ("FLOTTA_GATEWAY", "XDG_CONFIG_HOME", "HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("USERPROFILE" if sys.platform == "win32" else "HOME", str(tmp_path))
    monkeypatch.setenv("FLOTTA_DATA", str(tmp_path))  # rules out the default address
    (folder := tmp_path / ".config" / "flotta").mkdir(parents=True)
    (folder / "config.toml").write_bytes(f"gateway = '{gateway.address}'\r\n".encode("utf-16"))  # as from PowerShell
    flotta("put", "k", "v")
    assert gateway.rows == {b"k": b"v"}


def test_help_imports_all_commands(flotta):
    assert {b"put", b"check", b"dev"} <= set(flotta("--help").split())


def test_progress_line_needs_no_escape_codes():
    terminal = io.StringIO()
    terminal.isatty = lambda: True
    progress = ProgressLine(terminal, iter(range(9)).__next__)
    progress.update("waiting")
    progress.update("done")
    progress.end()
    assert terminal.getvalue() == "\rwaiting\rdone   \r    \r"
