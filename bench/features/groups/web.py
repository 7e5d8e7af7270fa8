"""The adapters for web applications, each compared with its framework's backend for Redis."""

from __future__ import annotations

import asyncio
import importlib
import uuid
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import cached_property
from typing import Any

from bench.features.cases import TIMEOUT_S, Cases, FlottaCases, RedisCases, expect

USUAL_CALLS = 200
MANY_KEYS = 100
ROOM_MEMBERS = 20


class Web(Cases, ABC):
    django_backend: str
    session_engine: str

    @abstractmethod
    def location(self, name: str) -> str:
        """The URL of a store for one adapter."""

    @abstractmethod
    def cachelib_cache(self) -> Any: ...

    @abstractmethod
    def channel_layer(self) -> Any: ...

    @cached_property
    def _cache(self) -> Any:
        import django
        from django.conf import settings
        from django.core.cache import caches

        default = {"BACKEND": self.django_backend, "LOCATION": self.location("django")}
        settings.configure(SECRET_KEY=uuid.uuid4().hex, CACHES={"default": default})
        django.setup()
        caches["default"].get("warm-up")
        return caches["default"]

    @cached_property
    def _page(self) -> dict[str, object]:
        return {"status": 200, "body": self.inputs.value()}

    def _repeat(self, call: Callable[[int], object], usual_calls: int = USUAL_CALLS) -> list[object]:
        calls = self.inputs.size(usual_calls)
        with self.timed(calls, "calls"):
            return [call(number) for number in range(calls)]

    def _gets(self, cache: Any) -> None:
        cache.set("home", self._page, 3600)
        pages = self._repeat(lambda _: cache.get("home"))
        expect(pages, [self._page] * len(pages))

    def _sets(self, cache: Any) -> None:
        prefix = uuid.uuid4().hex
        calls = len(self._repeat(lambda number: cache.set(f"{prefix}{number}", self._page, 3600)))
        expect(cache.get(f"{prefix}{calls - 1}"), self._page)

    def time_django_get(self) -> None:
        self._gets(self._cache)

    def time_django_set(self) -> None:
        self._sets(self._cache)

    def time_django_incr(self) -> None:
        self._cache.set("views", -1, 3600)
        views = self._repeat(lambda _: self._cache.incr("views"))
        expect(views, [*range(len(views))])

    def time_django_get_many(self) -> None:
        pages = {f"read-{number}": self._page for number in range(MANY_KEYS)}
        self._cache.set_many(pages, 3600)
        expect(self._repeat(lambda _: self._cache.get_many(pages), USUAL_CALLS // 10)[-1], pages)

    def time_django_set_many(self) -> None:
        cache = self._cache
        pages = {uuid.uuid4().hex: self._page for _ in range(MANY_KEYS)}
        self._repeat(lambda _: cache.set_many(pages, 3600), USUAL_CALLS // 10)
        expect(cache.get_many(pages), pages)

    def time_django_session(self) -> None:
        """A login, and a request that changes the session."""

        def visit(number: int) -> object:
            login = store()
            login["user"] = number
            login.save()
            request = store(login.session_key)
            request["basket"] = [number]
            request.save()
            return request["user"]

        self._cache.clear()
        store = importlib.import_module(self.session_engine).SessionStore
        users = self._repeat(visit, USUAL_CALLS // 4)
        expect(users, [*range(len(users))])

    def time_cachelib_get(self) -> None:
        self._gets(self.cachelib_cache())

    def time_cachelib_set(self) -> None:
        cache = self.cachelib_cache()
        cache.get("warm-up")
        self._sets(cache)

    def _limit(self, strategy: str) -> None:
        """One user's hits up to the limit, which grows with the scale."""
        import limits

        limiter = limits.strategies.STRATEGIES[strategy](limits.storage.storage_from_string(self.location("limits")))
        limit = limits.RateLimitItemPerYear(self.inputs.size(USUAL_CALLS))
        user = uuid.uuid4().hex
        limiter.hit(limit, f"warm-up-{user}")
        expect(set(self._repeat(lambda _: limiter.hit(limit, user))), {True})
        expect(limiter.hit(limit, user, cost=2), False)

    def time_limit_fixed(self) -> None:
        self._limit("fixed-window")

    def time_limit_moving(self) -> None:
        self._limit("moving-window")

    def time_limit_sliding(self) -> None:
        self._limit("sliding-window-counter")

    def time_channels_group_send(self) -> None:
        asyncio.run(asyncio.wait_for(self._chat(self.channel_layer()), TIMEOUT_S))

    async def _chat(self, layer: Any) -> None:
        room = uuid.uuid4().hex
        members = [await layer.new_channel() for _ in range(ROOM_MEMBERS)]
        await asyncio.gather(*(layer.group_add(room, member) for member in members))
        messages = [{"type": "say", "line": number} for number in range(self.inputs.size(USUAL_CALLS // 4))]
        with self.timed(len(messages), "messages"):
            for message in messages:
                await layer.group_send(room, message)
                expect(await asyncio.gather(*map(layer.receive, members)), [message] * ROOM_MEMBERS)


class OnFlotta(Web, FlottaCases):
    django_backend = "flotta.contrib.django.Cache"
    session_engine = "flotta.contrib.django"

    def location(self, name: str) -> str:
        self.client.create_table(name, shards=self.inputs.shards, tags=True, exist_ok=True)
        return f"{self.url(name)}?timeout_ms=30000"

    def cachelib_cache(self) -> Any:
        from flotta.contrib.cachelib import FlottaCache

        return FlottaCache(self.location("cachelib"))

    def channel_layer(self) -> Any:
        from flotta.contrib.channels import ChannelLayer

        return ChannelLayer(url=self.location("channels"))

    def _limit(self, strategy: str) -> None:
        importlib.import_module("flotta.contrib.limits")  # registers the URL's scheme
        super()._limit(strategy)


class OnRedis(Web, RedisCases):
    django_backend = "django.core.cache.backends.redis.RedisCache"
    session_engine = "django.contrib.sessions.backends.cache"

    def location(self, name: str) -> str:
        return self.server.address

    def cachelib_cache(self) -> Any:
        from cachelib import RedisCache

        return RedisCache(self.redis)

    def channel_layer(self) -> Any:
        return importlib.import_module("channels_redis.core").RedisChannelLayer([self.server.address])


SYSTEMS: dict[str, type[Cases]] = {"flotta": OnFlotta, "Redis": OnRedis}
