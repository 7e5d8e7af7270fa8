"""`flotta watch` prints each change as it happens, and shows how to resume."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from grpc import StatusCode

from tests.harness.client.built_command_line import command_line
from tests.harness.client.fake_gateway import FakeGateway
from tests.harness.client.fake_watches import FakeWatches
from tests.harness.waiting import until

Run = Callable[..., Awaitable[Any]]


@pytest.fixture
async def gateway() -> AsyncIterator[FakeGateway]:
    made = await FakeGateway(watches=FakeWatches()).start()
    yield made
    await made.kill()


@pytest.fixture
def watches(gateway: FakeGateway) -> FakeWatches:
    assert gateway.watches is not None
    return gateway.watches


@pytest.fixture
def watch(gateway: FakeGateway, tmp_path: Path) -> Run:
    async def run(*arguments: str) -> Any:
        environ = {"FLOTTA_GATEWAY": gateway.address, "FLOTTA_DATA": str(tmp_path), "TERM": "dumb"}
        runner = CliRunner(env=environ | {"FLOTTA_CONFIG": "", "XDG_CONFIG_HOME": str(tmp_path)})
        return await asyncio.to_thread(runner.invoke, command_line(), ["watch", *arguments])

    return run


async def test_prints_one_line_per_row_and_a_resume_token(watch: Run, watches: FakeWatches) -> None:
    await watches.change({b"user:1": b"ann"})
    running = asyncio.create_task(watch("user:", "--present", "-n", "3", "--table", "people"))
    await until(lambda: watches.open)
    await watches.change({b"other": b"1"})
    await watches.change({b"user:2": b"two\nlines\x1b[2J", b"user:1": None})
    await watches.change({}, clear=[(b"a", b"")])
    await watches.change({b"user:3": b"\xff"})
    await watches.change({b"user:4": b"later"})
    ended = await running
    assert ended.exit_code == 0
    assert sorted(ended.stdout.splitlines()) == [
        "clear\tuser:\tuser;",
        "delete\tuser:1",
        "put\tuser:1\tann",
        "put\tuser:2\ttwo\\nlines\\x1b[2J",
        "put\tuser:3\t\\xff",
    ]
    assert (watches.seen[0].table, watches.seen[0].prefix) == ("people", b"user:")
    token = ended.stderr.rpartition(" ")[2].strip()
    assert "continue with --after" in ended.stderr
    later = await watch("user:", "--after", token, "-n", "1", "--json")
    found = json.loads(later.stdout)
    assert found.pop("token") == later.stderr.rpartition(" ")[2].strip()
    assert found == {
        "revision": 6,
        "time_ms": 1000,
        "shard_index": 0,
        "shard_count": 1,
        "cleared": [],
        "rows": [{"key": "user:4", "key_base64": "dXNlcjo0", "value": "later", "value_base64": "bGF0ZXI="}],
    }


async def test_json_says_when_all_present_rows_were_printed(watch: Run, watches: FakeWatches) -> None:
    await watches.change({b"a": b"1"})
    running = asyncio.create_task(watch("--present", "--json", "-n", "1"))
    await until(lambda: watches.open)
    await watches.change({b"a": b"2"})
    lines = [json.loads(line) for line in (await running).stdout.splitlines()]
    assert [(len(line["rows"]), bool(line["token"])) for line in lines] == [(1, False), (0, True), (1, True)]


async def test_missing_changes_are_explained(watch: Run, watches: FakeWatches) -> None:
    await watches.change({b"a": b"1"})
    running = asyncio.create_task(watch("-n", "1"))
    await until(lambda: watches.open)
    await watches.change({b"a": b"2"})
    token = (await running).stderr.rpartition(" ")[2].strip()
    await watches.change({b"a": b"3"})
    await watches.forget()
    ended = await watch("--after", token)
    assert (ended.exit_code, ended.stdout) == (3, "")
    assert "the history begins later" in ended.stderr and "--present" in ended.stderr


async def test_a_watch_that_ends_names_its_token(watch: Run, watches: FakeWatches) -> None:
    running = asyncio.create_task(watch())
    await until(lambda: watches.open)
    await watches.end(StatusCode.NOT_FOUND)
    ended = await running
    assert ended.exit_code == 1
    assert "continue with --after" in ended.stderr and "flotta table list" in ended.stderr


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("--after", "%%%"), "--after is not a token"),
        (("--after", ""), "it is empty"),
        (("--after", "aGVsbG8="), "after is not the token of a watch"),
        (("--count", "0"), "--count"),
        (("--after", "CgJjMRIGdDEwMDAxGgQQARgD", "--present"), "present and after are mutually exclusive"),
    ],
)
async def test_usage_errors_are_explained(
    watch: Run, watches: FakeWatches, arguments: tuple[str, ...], words: str
) -> None:
    ended = await watch(*arguments)
    assert (ended.exit_code, ended.stdout) == (2, "")
    assert words in ended.stderr
    assert not watches.seen
