"""`flotta scan` prints a line for each row in order, and shows how to resume if it stops early."""

from __future__ import annotations

import asyncio
import base64
import importlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from flotta_proto.kvdb import gateway_pb2 as gw

from tests.harness.client.built_command_line import command_line
from tests.harness.client.fake_gateway import FakeGateway

Run = Callable[..., Awaitable[Any]]


@pytest.fixture
async def gateway() -> AsyncIterator[FakeGateway]:
    gateway = await FakeGateway().start()
    for number in range(7):
        key = b"user:%d" % number
        gateway.rows[key] = gw.KeyValue(key=key, value=b"v%d" % number, version=number + 1, update_time_ms=9)
    gateway.rows[b"odd\t\xff"] = gw.KeyValue(key=b"odd\t\xff", value=b"two\nlines", version=8)
    gateway.page_rows = 3
    yield gateway
    await gateway.kill()


@pytest.fixture
def scan(gateway: FakeGateway, tmp_path: Path) -> Run:
    async def run(*arguments: str) -> Any:
        environ = {"FLOTTA_GATEWAY": gateway.address, "FLOTTA_DATA": str(tmp_path), "TERM": "dumb"}
        runner = CliRunner(env=environ | {"FLOTTA_CONFIG": "", "XDG_CONFIG_HOME": str(tmp_path)})
        return await asyncio.to_thread(runner.invoke, command_line(), ["scan", *arguments])

    return run


async def test_a_line_for_each_row_in_order(scan: Run) -> None:
    ended = await scan("--prefix", "user:")
    assert (ended.exit_code, ended.stderr) == (0, "")
    assert ended.stdout.splitlines() == [f"user:{number}\tv{number}" for number in range(7)]
    ended = await scan("--start", "user:2", "--end", "user:5", "--reverse", "--keys-only")
    assert ended.stdout.splitlines() == ["user:4", "user:3", "user:2"]
    ended = await scan("--end", "p")
    assert ended.stdout == "$'odd\\t\\xff'\ttwo\\nlines\n"
    assert (await scan("--prefix", "nothing")).exit_code == 0
    assert (await scan("--count")).stdout == "8\n"
    assert json.loads((await scan("--count", "--json", "--prefix", "user:")).stdout) == {"count": 7}


async def test_json_prints_one_object_per_line(scan: Run, gateway: FakeGateway) -> None:
    ended = await scan("--prefix", "user:", "--limit", "2", "--json", "--eventual")
    rows = [json.loads(line) for line in ended.stdout.splitlines()]
    assert rows[1] == {
        "key": "user:1",
        "key_base64": "dXNlcjox",
        "value": "v1",
        "value_base64": "djE=",
        "version": 2,
        "update_time_ms": 9,
        "expire_time_ms": 0,
    }
    assert gateway.seen[-1].options.consistency == gw.EVENTUAL
    names = await scan("--prefix", "user:", "--json", "--keys-only", "-n", "1")
    assert "value" not in json.loads(names.stdout)


async def test_token_resumes_the_scan(scan: Run) -> None:
    ended = await scan("--prefix", "user:", "--limit", "4", "-k")
    assert ended.stdout.splitlines() == [f"user:{number}" for number in range(4)]
    assert "continue with --token " in ended.stderr
    token = ended.stderr.rpartition(" ")[2].strip()
    rest = await scan("--prefix", "user:", "--token", token, "-k")
    assert rest.stdout.splitlines() == [f"user:{number}" for number in range(4, 7)]
    assert rest.stderr == ""


async def test_failed_scan_keeps_its_partial_output(scan: Run, gateway: FakeGateway) -> None:
    gateway.script = [None, gw.Status(code=gw.Status.UNAVAILABLE, message="shard-1 has no leader")]
    ended = await scan("--prefix", "user:", "-k")
    assert (ended.exit_code, ended.stdout.splitlines()) == (4, ["user:0", "user:1", "user:2"])
    assert "shard-1 has no leader" in ended.stderr and "flotta status" in ended.stderr
    output = next(line for line in ended.stderr.splitlines() if "continue with" in line)
    assert base64.urlsafe_b64decode(output.rpartition(" ")[2]) == b"user:2"


@pytest.mark.parametrize(
    ("last", "words"),
    [
        (0, "run the command again for all rows"),
        (4, "--token dXNlcjoy, which prints the last 2 rows again"),
    ],
)
async def test_interrupt_message_accounts_for_printed_rows(
    scan: Run, monkeypatch: pytest.MonkeyPatch, last: int, words: str
) -> None:
    printed: list[str] = []

    def show(text: str, **_: object) -> None:
        printed.append(text)
        if text.startswith(f"user:{last}"):
            raise KeyboardInterrupt

    monkeypatch.setattr(importlib.import_module("flotta.command_line.commands.rows.scan"), "print", show, raising=False)
    ended = await scan("--prefix", "user:", "-k")
    assert (ended.exit_code, printed) == (5, [f"user:{number}" for number in range(last + 1)])
    assert "interrupted" in ended.stderr and words in " ".join(ended.stderr.split())


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("--start", "b", "--end", "a"), "start comes after end"),
        (("--limit", "0"), "--limit"),
        (("--limit", "-5"), "--limit"),
        (("--token", "%%%"), "--token is not a token"),
        (("--count", "--offset", "3"), "--count prints a number"),
        (("--timeout", "soon"), "'soon' is not a duration"),
    ],
)
async def test_usage_errors_are_explained(
    scan: Run, gateway: FakeGateway, arguments: tuple[str, ...], words: str
) -> None:
    ended = await scan(*arguments)
    assert (ended.exit_code, ended.stdout) == (2, "")
    assert words in ended.stderr
    assert not gateway.seen
