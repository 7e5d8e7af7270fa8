"""A channel layer for Django Channels. docs/how-to/frameworks/django-cache.md has the settings.

| key after `channels/<quoted prefix>:` | value |
|---|---|
| `m{<channel, up to its !>}<sender's time><random>` | MessagePack of [channels, packed message], with a TTL |
| `g{<group>}<channel>` | empty, with a TTL |

The channels of one process share the part up to the `!`, so a message to a group takes one row for each process.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import time
import uuid
from collections import defaultdict
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import msgpack
from channels.exceptions import ChannelFull, MessageTooLarge
from channels.layers import BaseChannelLayer
from django.conf import settings

from flotta import AsyncTable, InvalidArgumentError
from flotta.contrib._channel_reader import ChannelReader
from flotta.contrib._tables import shared_table

__all__ = ["ChannelLayer"]

logger = logging.getLogger(__name__)
TIMEOUT_MS = 10_000  # outlasts a failover
MESSAGE_BYTES_MAX = 8 << 20  # leaves the rest of a value for the names of its channels
CONCURRENT_SENDS_MAX = 64


class ChannelLayer(BaseChannelLayer):  # type: ignore[misc]  # Channels has no type hints
    """A channel layer for Django Channels that stores its messages in a table.

    The path of `url` names the table. The other arguments mean what they do in channels_redis.

    Without `url`, the layer uses the table of Django's default cache, and puts its `KEY_PREFIX` before `prefix`.
    """

    extensions = ("groups", "flush")
    ChannelFull = ChannelFull  # the specification makes both errors attributes of a layer
    MessageTooLarge = MessageTooLarge

    def __init__(
        self,
        url: str | None = None,
        prefix: str = "asgi",
        expiry: float = 60,
        group_expiry: float = 86_400,
        capacity: int = 100,
        channel_capacity: Mapping[Any, int] | None = None,
    ) -> None:
        for name, value in {"expiry": expiry, "group_expiry": group_expiry, "capacity": capacity}.items():
            if value <= 0:
                raise InvalidArgumentError(f"{name} must be above 0, not {value}")
        super().__init__(expiry=expiry, capacity=capacity)
        self.channel_capacity = self.compile_capacities(channel_capacity or {})
        self.group_expiry = group_expiry
        if url is None:  # a packaged application may have a setting for the layer's class, but none for its CONFIG
            cache = settings.CACHES.get("default", {})
            url = _cache_url(cache)
            prefix = f"{cache.get('KEY_PREFIX', '')}{prefix}"
        self._table = shared_table(url, timeout_ms=TIMEOUT_MS, refused_as="a call of the channel layer")
        self._prefix = f"channels/{quote(prefix)}:"
        self._id = os.urandom(12).hex()
        self._last_sent_ns = 0
        self._readers: dict[str, ChannelReader] = {}

    async def new_channel(self, prefix: str = "specific") -> str:
        # A forked process inherits the id, and must not take its parent's messages.
        # Names are limited to 99 characters, so these are no longer than those of channels_redis.
        return f"{prefix}.{self._id}{os.getpid():08x}!{uuid.uuid4().hex}"

    async def send(self, channel: str, message: dict[str, Any]) -> None:
        self.require_valid_channel_name(channel)
        if not await self._store([channel], _pack(message)):
            raise ChannelFull(channel)

    async def receive(self, channel: str) -> dict[str, Any]:
        """Waits through outages. Cancelling it loses no message."""
        self.require_valid_channel_name(channel)
        name = self.non_local_name(channel)
        if name not in self._readers:
            prefix = self._messages_prefix(channel)
            self._readers[name] = ChannelReader(self._table, prefix, self.get_capacity, is_shared="!" not in name)
        reader = self._readers[name]
        try:
            body = await reader.receive(channel)
        finally:
            if reader.is_idle():  # an application may use a new name for each reply
                del self._readers[name]
        message: dict[str, Any] = msgpack.unpackb(body, strict_map_key=False)
        return message

    async def group_add(self, group: str, channel: str) -> None:
        key = self._member_key(group, channel)
        await self._table.arun(lambda table: table.put(key, b"", ttl_ms=math.ceil(self.group_expiry * 1000)))

    async def group_discard(self, group: str, channel: str) -> None:
        key = self._member_key(group, channel)
        await self._table.arun(lambda table: table.delete(key))

    async def group_send(self, group: str, message: dict[str, Any]) -> None:
        """Skips the channels that are full, as the specification requires."""
        prefix = self._group_prefix(group)
        body = _pack(message)

        async def list_members(table: AsyncTable[bytes]) -> list[str]:
            return [entry.key.decode().removeprefix(prefix) async for entry in table.scan(prefix, keys_only=True)]

        by_process = defaultdict(list)
        for channel in await self._table.arun(list_members):
            by_process[self.non_local_name(channel)].append(channel)
        recipients = list(by_process.values())
        for start in range(0, len(recipients), CONCURRENT_SENDS_MAX):
            batch = recipients[start : start + CONCURRENT_SENDS_MAX]
            results = await asyncio.gather(*(self._store(channels, body) for channels in batch), return_exceptions=True)
            for channels, result in zip(batch, results, strict=True):
                if isinstance(result, BaseException):
                    raise result
                if not result:
                    logger.info("%d full channels missed a message to the group %s", len(channels), group)

    async def flush(self) -> None:
        await self._table.arun(lambda table: table.delete_range(self._prefix, count=False))
        for reader in list(self._readers.values()):
            reader.clear()

    async def _store(self, channels: list[str], body: bytes) -> bool:
        """Store one row for channels that share their non-local name. Returns False if they are full."""
        prefix = self._messages_prefix(channels[0])
        if await self._table.arun(lambda table: table.count(prefix)) >= self.get_capacity(channels[0]):
            return False
        self._last_sent_ns = max(time.time_ns(), self._last_sent_ns + 1)  # keeps the order if the clock steps back
        key = f"{prefix}{self._last_sent_ns:016x}{os.urandom(8).hex()}"
        value = msgpack.packb([channels, body])
        await self._table.arun(lambda table: table.put(key, value, ttl_ms=math.ceil(self.expiry * 1000)))
        return True

    def _messages_prefix(self, channel: str) -> str:
        return f"{self._prefix}m{{{self.non_local_name(channel)}}}"

    def _group_prefix(self, group: str) -> str:
        self.require_valid_group_name(group)
        return f"{self._prefix}g{{{group}}}"

    def _member_key(self, group: str, channel: str) -> str:
        self.require_valid_channel_name(channel)
        return self._group_prefix(group) + channel


def _cache_url(cache: Mapping[str, Any]) -> str:
    location = cache.get("LOCATION")
    if isinstance(location, list | tuple) and len(location) == 1:
        location = location[0]
    if not isinstance(location, str) or not location.startswith(("flotta://", "flottas://")):
        raise InvalidArgumentError(
            "the channel layer has no url in its CONFIG, and the default cache's LOCATION is not a flotta:// URL"
        )
    return location


def _pack(message: object) -> bytes:
    if not isinstance(message, dict):
        raise TypeError(f"a message must be a dict, not {type(message).__name__}")
    body: bytes = msgpack.packb(message)
    if len(body) > MESSAGE_BYTES_MAX:
        raise MessageTooLarge(f"the message has {len(body)} bytes; the limit is {MESSAGE_BYTES_MAX}")
    return body
