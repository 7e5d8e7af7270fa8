"""The program that stores the blog, and visits it over HTTP as random users who are logged in.

It writes HTTP itself, because a client library would take much of the CPU that it shares with the servers.
`bench.harness.program_base` has its protocol.
"""

from __future__ import annotations

import asyncio
import random
import re
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from typing import NamedTuple

from conduit.auth import new_token

from bench.conduit.data import make_blog, store_in_flotta, store_in_postgres
from bench.harness.program_base import Program, main, put_all
from bench.harness.stats import Load

NEWEST = "GET /api/articles"
FEED = "GET /api/articles/feed"
COMPARED_USERS = 20
WARM_UP_CALLERS = 32
RESPONSE_S_MAX = 60
CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)")


class Connection(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def send(self, request: str, token: str) -> bytes:
        """The body of the response to a method and a path. Any status other than 200 fails the run."""
        self.writer.write(f"{request} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Token {token}\r\n\r\n".encode())
        async with asyncio.timeout(RESPONSE_S_MAX):
            head = await self.reader.readuntil(b"\r\n\r\n")
            (length,) = CONTENT_LENGTH.findall(head)
            body = await self.reader.readexactly(int(length))
        if not head.startswith(b"HTTP/1.1 200 "):
            raise RuntimeError(f"{request}: {head + body!r}")
        return body


class Visitors(Program):
    def __init__(self) -> None:
        self._random = random.Random(0)
        self._address = ""
        self._tokens: list[str] = []
        self._reads: list[str] = []  # a request for each article
        self._favorites: list[str] = []

    async def store(self, url: str, articles: int) -> None:
        blog = make_blog(articles)
        self._tokens = [new_token(user) for user in blog.users]
        self._reads = [f"GET /api/articles/{article.slug}" for article in blog.articles]
        self._favorites = [f"POST /api/articles/{article.slug}/favorite" for article in blog.articles]
        if url.startswith("flotta"):
            await asyncio.to_thread(store_in_flotta, blog, url)
        else:
            await store_in_postgres(blog, url)

    async def connect(self, address: str) -> None:
        """Called before each round. Warms up the servers after their pause."""
        self._address = address
        for requests in ([NEWEST], [FEED], self._reads):
            await self._visit(requests, WARM_UP_CALLERS, WARM_UP_CALLERS)

    async def responses(self) -> dict[str, str]:
        """The bodies of a fixed sample of requests. The reads show the writes before them, and a repeated write does
        nothing."""
        bodies = {}
        async with self._connection() as connection:
            for number, token in enumerate(self._tokens[:COMPARED_USERS]):
                newest = -1 - number // 2  # two users favorite each of the articles on the first page
                favorite = self._favorites[newest]
                for step, request in enumerate(
                    (self._reads[number], favorite, favorite, self._reads[newest], NEWEST, FEED)
                ):
                    body = await connection.send(request, token)
                    bodies[f"{request} as user {number}, step {step}"] = body.decode()
        return bodies

    async def newest(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await self._visit([NEWEST], calls, in_flight)

    async def feed(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await self._visit([FEED], calls, in_flight)

    async def article(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        return await self._visit(self._reads, calls, in_flight)

    async def favorite(self, load: int, calls: int, in_flight: int, value: str) -> Load:
        """There are so many pairs of a user and an article that nearly every request writes."""
        return await self._visit(self._favorites, calls, in_flight)

    async def _visit(self, requests: Sequence[str], calls: int, in_flight: int) -> Load:
        async with AsyncExitStack() as stack:
            free = [await stack.enter_async_context(self._connection()) for _ in range(in_flight)]

            async def send(_key: bytes, _value: bytes) -> None:
                connection = free.pop()
                await connection.send(self._random.choice(requests), self._random.choice(self._tokens))
                free.append(connection)

            return await put_all(send, [b""] * calls, b"", in_flight)

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[Connection]:
        host, _, port = self._address.partition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        with closing(writer):
            yield Connection(reader, writer)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:], {"flotta": Visitors, "postgres": Visitors}))
