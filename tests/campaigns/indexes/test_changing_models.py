"""Conduit goes through the recipes of docs/explanation/changing-models.md under load, with two versions serving in each
deployment.

This is a campaign for `make nightly`. Each version is the example with the edits of all versions up to it.
"""

import asyncio
import itertools
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager

import httpx
import pytest
from flotta import AsyncClient

from tests.harness.cluster.process_cluster import ROOT, check_agrees, running

VISITS = int(os.environ.get("MODELS_VISITS", "50"))  # in each deployment
VISITORS = 4
SETTINGS = {"FLOTTA_COORDINATOR_DISK_PERCENT_MAX": "95"}  # whatever else fills this machine's disk
DRAFT = {"description": "About it", "body": "All about it", "tagList": ["cats"]}
BIO = "two\nlines"

pytestmark = pytest.mark.timeout(600 + 5 * VISITS)

CHEAP_PASSWORDS = [("auth", "n=2**14", "n=2")]
ADD_FIELD = [
    ("db", "    image: str | None = None\n", "    image: str | None = None\n    edits: int = 0\n"),
    ("users", "replace(stored, **changes)", "replace(stored, edits=stored.edits + 1, **changes)"),
]
ADD_INDEXED_DEFAULT = [("db", "    articles: int\n", "    articles: int = 0\n")]
RENAME_FIELD = [
    ("db", "from flotta", "from typing import Annotated\nfrom pydantic import Field\nfrom flotta"),
    ("db", "    email: str\n", '    address: Annotated[str, Field(alias="email")]\n'),
    ("db", '"users", User)', '"users", User, by_alias=True)'),
    ("migrate", '"users", User)', '"users", User, by_alias=True)'),
    ("users", '"email": user.email', '"email": user.address'),
    ("users", "    updated =", '    if user.email:\n        changes["address"] = changes.pop("email")\n    updated ='),
]
ADD_OPTIONAL_FIELD = [
    ("db", "    favorites_count", "    words: int | None = None\n    favorites_count"),
    ("articles", "updated=now,", "updated=now, words=len(article.body.split()),"),
]
REQUIRE_FIELD = [
    ("db", "words: int | None = None", "words: int"),
    ("migrate", "    favorites =", '    articles.create_index("by_words", ["words"], exist_ok=True)\n    favorites ='),
]
BIO_AS_TEXT = r'"bio": "\n".join(user.bio) if isinstance(user.bio, list) else user.bio'
READ_BOTH_TYPES = [
    ("db", "bio: str | None", "bio: str | list[str] | None"),
    ("users", '"bio": user.bio', BIO_AS_TEXT),
    ("views", '"bio": user.bio', BIO_AS_TEXT),
]
WRITE_NEW_TYPE = [
    ("users", "    updated =", '    if user.bio:\n        changes["bio"] = user.bio.splitlines()\n    updated ='),
]
DROP_OLD_TYPE = [("db", "bio: str | list[str]", "bio: list[str]")]
USE_NEW_INDEX = [
    ("migrate", "create_index(field,", 'create_index(field.replace("email", "login"),'),
    ("users", 'index("email")', 'index("login")'),
]
DROP_OLD_INDEX = [("migrate", "    articles =", '    users.drop_index("email", missing_ok=True)\n    articles =')]
VERSIONS = (
    CHEAP_PASSWORDS,
    ADD_FIELD + ADD_INDEXED_DEFAULT + RENAME_FIELD + ADD_OPTIONAL_FIELD + READ_BOTH_TYPES,
    REQUIRE_FIELD + WRITE_NEW_TYPE + USE_NEW_INDEX,
    DROP_OLD_TYPE + DROP_OLD_INDEX,
)


def count_words(article):
    return article | {"words": len(article["body"].split())}


def split_bio(user):
    return user | {"bio": user["bio"].splitlines()} if isinstance(user["bio"], str) else user


def write_version(folder, version):
    shutil.copytree(ROOT / "examples/conduit/conduit", folder / "conduit", ignore=shutil.ignore_patterns("__pycache__"))
    for module, old, new in itertools.chain(*VERSIONS[: version + 1]):
        path = folder / "conduit" / f"{module}.py"
        source = path.read_text()
        assert source.count(old) == 1, f"{module}.py must have {old!r} once"
        path.write_text(source.replace(old, new))


@asynccontextmanager
async def serving(folder, gateway):
    """Runs a version's deployment step and starts it. Gives its HTTP client."""
    environ = {name: value for name, value in os.environ.items() if not name.startswith("FLOTTA_")}
    environ |= {"FLOTTA_URL": f"flotta://{gateway}", "CONDUIT_SECRET": "s" * 32}
    log = folder / "log"
    with log.open("ab") as output:
        options = {"cwd": folder, "env": environ, "stdout": output, "stderr": output}
        step = await asyncio.to_thread(subprocess.run, [sys.executable, "-m", "conduit.migrate"], **options)
        assert step.returncode == 0, log.read_text()
        uvicorn = ("-m", "uvicorn", "conduit.app:app", "--port=0", "--no-access-log", "--timeout-keep-alive=600")
        server = await asyncio.create_subprocess_exec(sys.executable, *uvicorn, **options)
    try:
        while not (started := re.search(r"running on (\S+) ", log.read_text())):
            assert server.returncode is None, log.read_text()
            await asyncio.sleep(0.1)
        async with httpx.AsyncClient(base_url=f"{started[1]}/api", trust_env=False, timeout=60) as web:
            yield web
    finally:
        if server.returncode is None:
            server.kill()
        await server.wait()
    assert "FlottaWarning" not in log.read_text()


class Load:
    """Each visit registers a user, and alternates between the versions that serve when it begins."""

    def __init__(self):
        self.servers = {}  # by version
        self.versions = (0, 0)
        self.is_stopping = False
        self.requests = 0
        self.edits = {}  # by email address: those that a version with the field `edits` has acknowledged
        self._numbers = itertools.count()
        self._open = Counter()  # visits, by their versions
        self._visit_ended = asyncio.Condition()

    async def run(self):
        while not self.is_stopping:
            versions = self.versions
            number = next(self._numbers)
            self._open[versions] += 1
            await self._visit(number, versions[number % 2], versions[1 - number % 2])
            self._open[versions] -= 1
            async with self._visit_ended:
                self._visit_ended.notify_all()

    async def roll_to(self, version):
        """Returns when the previous version has answered its last request."""
        alone = self.versions
        both = (alone[0], version)
        enough = len(self.edits) + VISITORS + VISITS
        async with self._visit_ended:
            self.versions = both
            await self._visit_ended.wait_for(lambda: len(self.edits) >= enough)
            self.versions = (version, version)
            await self._visit_ended.wait_for(lambda: not self._open[alone] and not self._open[both])

    async def _visit(self, number, first, second):
        login = {"email": f"user{number}@example.com", "password": "correct horse"}
        race = await asyncio.gather(
            self._call(first, "POST /users", user=login | {"username": f"a{number}"}, may_be_taken=True),
            self._call(second, "POST /users", user=login | {"username": f"b{number}"}, may_be_taken=True),
        )
        winners = [reply["user"] for reply in race if reply is not None]
        assert len(winners) == 1, f"{login['email']} was registered {len(winners)} times"
        token = winners[0]["token"]
        await self._call(first, "PUT /user", token, user={"bio": BIO})
        await self._call(second, "PUT /user", token, user={"image": "me.png"})
        user = (await self._call(first, "POST /users/login", user=login))["user"]
        assert (user["bio"], user["image"]) == (BIO, "me.png")
        if taken := next(iter(self.edits), None):
            assert await self._call(second, "PUT /user", token, user={"email": taken}, may_be_taken=True) is None
        await self._call(first, "POST /articles", token, article=DRAFT | {"title": f"post{number}"})
        await self._call(second, f"POST /articles/post{number}/favorite", token)
        (article,) = (await self._call(first, f"GET /articles?author={user['username']}"))["articles"]
        assert (article["favoritesCount"], article["author"]["bio"]) == (1, BIO)
        await self._call(second, f"GET /articles?tag=cats&limit=5&offset={number // 2}")
        await self._call(second, "GET /tags")
        self.edits[login["email"]] = (first > 0) + (second > 0)

    async def _call(self, version, request, token="", may_be_taken=False, **body):
        """The reply, or None for an email address that is taken."""
        headers = {"Authorization": f"Token {token}"} if token else {}
        response = await self.servers[version].request(*request.split(), json=body or None, headers=headers)
        self.requests += 1
        if may_be_taken and response.status_code == 422 and "is already taken" in response.text:
            return None
        assert response.is_success, f"version {version}, {request}: {response.status_code} {response.text}"
        return response.json()


async def test_no_request_fails_and_no_duplicate_gets_in(tmp_path):
    load = Load()
    async with (
        running(tmp_path, coordinators=1, gateways=1, shards=1, settings=SETTINGS) as cluster,
        AsyncExitStack() as stack,
    ):
        gateway = cluster.gateway_address(1)
        client = await stack.enter_async_context(AsyncClient(gateway))
        users = client.table("users", dict)
        articles = client.table("articles", dict)

        async def start(version):
            folder = tmp_path / f"version-{version}"
            write_version(folder, version)
            load.servers[version] = await stack.enter_async_context(serving(folder, gateway))

        async def deploy_with_a_rollback(version):
            await start(version)
            for target in (version, version - 1, version):
                await load.roll_to(target)

        await start(0)
        async with asyncio.TaskGroup() as tasks:
            for _ in range(VISITORS):
                tasks.create_task(load.run())
            await deploy_with_a_rollback(1)
            assert (await articles.rewrite(count_words)).changed
            await deploy_with_a_rollback(2)
            assert (await users.rewrite(split_bio)).changed
            await deploy_with_a_rollback(3)
            load.is_stopping = True

        stored = [entry.value async for entry in users.scan()]
        assert sorted((user["email"], user.get("edits", 0)) for user in stored) == sorted(load.edits.items())
        assert all(user["bio"] == BIO.splitlines() for user in stored)
        assert [index.name for index in await users.indexes()] == ["login", "username"]
        assert await articles.index("by_words").count(3) == len(stored)
        await check_agrees(cluster)
    print(f"{load.requests} requests, none failed; {len(stored)} races for an address, each with one winner")
