"""`flotta ready`: output and exit codes."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from click.testing import CliRunner
from flotta.command_line.commands import ready

from tests.harness.client.built_command_line import command_line
from tests.harness.client.fake_admin import FakeAdmin

READY = (200, {"status": "ok", "reason": "all shards have leaders"})
NOT_READY = (503, {"status": "unavailable", "reason": "catching up"})


class Process(FakeAdmin):
    def answer(self, method, target, body, key):
        assert (method, target, key) == ("GET", "/readyz", None)
        return self.answers["readyz"].pop(0)


@pytest.fixture
def process() -> Iterator[Process]:
    with Process() as process:
        yield process


@pytest.fixture
def flotta_ready(tmp_path, monkeypatch):
    monkeypatch.setattr(ready, "POLL_S", 0.01)
    environ = {"FLOTTA_CONFIG": "", "XDG_CONFIG_HOME": str(tmp_path), "FLOTTA_ADMIN_API_KEY": "secret"}
    return lambda *words: CliRunner(env=environ).invoke(command_line(), ["ready", *words])


def test_exit_code_follows_the_probe(flotta_ready, process):
    process.answers["readyz"] = [NOT_READY, READY]
    ended = flotta_ready(process.url.removeprefix("http://"))
    assert (ended.exit_code, ended.stdout) == (1, "not ready: catching up\n")
    ended = flotta_ready(process.url, "--json")
    assert (ended.exit_code, json.loads(ended.stdout)) == (0, {"ready": True, "reason": "all shards have leaders"})


def test_wait_polls_until_ready(flotta_ready, process):
    process.answers["readyz"] = [NOT_READY, NOT_READY, READY]
    ended = flotta_ready(process.url, "--wait")
    assert (ended.exit_code, ended.stdout) == (0, "ready: all shards have leaders\n")


@pytest.mark.parametrize("flags", [(), ("--wait", "--wait-max", "30ms")])
def test_closed_port_is_unavailable(flotta_ready, flags):
    ended = flotta_ready("127.0.0.1:1", *flags)
    assert ended.exit_code == 4
    assert "no response from http://127.0.0.1:1" in ended.stderr and "+ 10000" in ended.stderr


@pytest.mark.parametrize(
    ("answer", "words"),
    [((200, b"<html>"), "no readiness probe"), ((200, []), "no readiness probe"), ((403, {}), "allowed_ips")],
)
def test_other_answers_are_not_taken_for_a_probe(flotta_ready, process, answer, words):
    process.answers["readyz"] = [answer]
    ended = flotta_ready(process.url)
    assert (ended.exit_code, ended.stdout) == (2, "")
    assert words in ended.stderr


@pytest.mark.parametrize("address", ["node-1", "127.0.0.1:x", "127.0.0.1:0", "ftp://127.0.0.1:1"])
def test_bad_address_is_a_usage_error(flotta_ready, address):
    ended = flotta_ready(address)
    assert ended.exit_code == 2
    assert f"ADDRESS {address!r}" in ended.stderr
