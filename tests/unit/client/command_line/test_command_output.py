"""Output of commands to a terminal, a pipe, a full disk, and a closed pipe."""

import io
import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest
from flotta import Client, cli
from flotta._core.plain_text import printable, shown
from flotta.command_line.tables import PlainConsole, coloured, joined, table

from tests.harness.client.built_command_line import run_main
from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.loop_thread import LoopThread

pytestmark = pytest.mark.slow

FLOTTA = [sys.executable, "-m", "flotta"]


@pytest.fixture(scope="module")
def address():
    with LoopThread() as loop:
        gateway = loop.run(FakeGateway().start())
        yield gateway.address
        loop.run(gateway.kill())


def environment(address):
    return {**os.environ, "FLOTTA_GATEWAY": address, "FLOTTA_CONFIG": "", "XDG_CONFIG_HOME": "/nonexistent"}


def flotta(address, *words, before=(), stdout=subprocess.PIPE, stderr=subprocess.PIPE, **how):
    """As a process, for tests of its standard streams."""
    command = [*before, *FLOTTA, *words]
    return subprocess.run(
        command, env=environment(address), stdout=stdout, stderr=stderr, timeout=60, check=False, **how
    )


def called(address, *words):
    return subprocess.CompletedProcess(words, *run_main(words, environment(address)))


def stored(address, key, value):
    """What a test only needs to be there, without a process for it."""
    with Client(address) as client:
        client.put(key, value)


def test_missing_stdin_is_not_an_empty_value(address):
    """`echo v | docker exec NAME flotta put k`: without -i the command has /dev/null there."""
    assert called(address, "put", "precious", "v").returncode == 0
    done = called(address, "put", "precious")
    assert (done.returncode, done.stderr.splitlines()[0]) == (2, b"flotta: no value given")
    assert called(address, "get", "precious").stdout == b"v\n"
    assert called(address, "put", "precious", "--file", "-").returncode == 0
    assert called(address, "get", "precious").stdout == b"\n"


def test_value_is_output_unchanged(address):
    value = "10\u00a0\u20ac a\r\nb \u0633\u0644\u0627\u0645 \U0001f469\u200d\U0001f680 \x1b[31m a\\b"
    assert flotta(address, "put", "p", input=value.encode()).returncode == 0
    assert flotta(address, "get", "p").stdout == value.encode() + b"\n"


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("10\u00a0\u20ac\u0633\u200d", "10\u00a0\u20ac\u0633\u200d"),
        ("a\r\n\tb", "a\r\n\tb"),
        ("over\rwrite \x1b[2J\x07\x9b", "over\\rwrite \\x1b[2J\\x07\\x9b"),
    ],
)
def test_a_terminal_gets_no_control_characters(value, expected):
    assert printable(value) == expected
    assert shown(value.encode()) == expected
    assert shown(b"\xff\x00") == "\\xff\\x00"


def test_get_escapes_on_a_terminal(address):
    stored(address, "t", b"a\x1bb")
    ours, theirs = pty.openpty()
    assert flotta(address, "get", "t", stdout=theirs).returncode == 0
    assert os.read(ours, 100) == b"a\\x1bb\r\n"
    os.close(ours)
    os.close(theirs)


def test_export_to_a_terminal_has_no_progress_between_its_rows(address):
    stored(address, "shown", b"1")
    ours, theirs = pty.openpty()
    assert flotta(address, "export", "--prefix", "shown", stdout=theirs, stderr=theirs).returncode == 0
    os.close(theirs)
    assert os.read(ours, 1_000).startswith(b'{"key": "shown"')
    os.close(ours)


def test_a_missing_key_is_named_as_it_was_typed(address):
    done = called(address, "get", r"C:\temp")
    assert done.returncode == 1
    assert done.stderr.startswith(rb"flotta: there is no key 'C:\temp'")


def test_closed_pipe_is_not_an_error(address):
    stored(address, "big", b"x" * 1_000_000)
    ours, theirs = os.pipe()
    os.close(ours)
    done = flotta(address, "get", "big", stdout=theirs)
    os.close(theirs)
    assert (done.returncode, done.stderr) == (0, b"")


def test_full_disk_is_reported(address):
    stored(address, "k", "v")
    with Path("/dev/full").open("wb") as full:
        done = flotta(address, "get", "k", stdout=full)
    assert (done.returncode, done.stderr) == (6, b"flotta: the output cannot be written: No space left on device\n")


def test_unencodable_character_is_escaped(address, monkeypatch):
    stored(address, "price", "10 \u20ac")
    monkeypatch.setenv("PYTHONIOENCODING", "ascii")
    done = flotta(address, "scan", "--prefix", "price")
    assert (done.returncode, done.stdout) == (0, b"price\t10 \\u20ac\n")


@pytest.mark.parametrize(
    ("words", "closed", "code"),
    [
        (("get", "k"), ">&-", 0),
        (("scan", "--prefix", "k"), ">&-", 0),
        (("get", "absent"), "2>&-", 1),
        (("put", "k"), "<&-", 2),
    ],
)
def test_closed_standard_streams_cause_no_traceback(address, words, closed, code):
    stored(address, "k", "v")
    done = flotta(address, *words, before=("sh", "-c", f'"$0" "$@" {closed}'))
    assert (done.returncode, done.stdout) == (code, b"")
    assert b"Traceback" not in done.stderr


@pytest.mark.parametrize("said", [io.TextIOWrapper(io.BytesIO(), encoding="utf-8"), io.StringIO()])
def test_calling_program_can_replace_stdout(address, monkeypatch, said):
    stored(address, "k", "v")
    monkeypatch.setattr(sys, "stdout", said)
    monkeypatch.setattr(sys, "argv", ["flotta", "get", "k", "--gateway", address])
    with pytest.raises(SystemExit) as ended:
        cli.main()
    assert ended.value.code == 0
    said.seek(0)
    assert said.read() == "v\n"


def test_untrusted_text_is_printed_literally_in_tables():
    console = PlainConsole(width=100)
    console.file = io.StringIO()
    made = table("node", "zone")
    made.add_row("[fd00::1]:8001", "[/x] :smile: \x1b[31m")
    console.print(made)
    console.print(joined("is ", coloured("[red]"), " [b]"))
    said = console.file.getvalue()
    assert "[fd00::1]:8001" in said
    assert "[/x] :smile: \\x1b[31m" in said
    assert "is [red] [b]" in said


@pytest.mark.parametrize(
    ("value", "shown"), [("-5", "-5\n"), ("-----BEGIN KEY-----\nMII", "'-----BEGIN KEY-----")], ids=["number", "PEM"]
)
def test_leading_dash_error_shows_the_correct_syntax(address, value, shown):
    done = called(address, "put", "--json", "dash", value)
    assert done.returncode == 2
    assert f"flotta put --json dash -- {shown}".encode() in done.stderr
    assert called(address, "put", "dash", "--", value).returncode == 0
    assert called(address, "get", "dash").stdout == value.encode() + b"\n"


def test_conventional_help_arguments_work(address):
    asked = called(address, "put", "--help").stdout
    assert b"Usage" in asked
    assert [called(address, *words).stdout for words in (("put", "-h"), ("help", "put"))] == [asked, asked]
    assert b"Usage" in called(address, "help").stdout
