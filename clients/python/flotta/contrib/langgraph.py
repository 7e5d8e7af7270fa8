"""A checkpoint saver for LangGraph. docs/how-to/frameworks/langgraph.md shows its use.

    c/{thread}/namespace/checkpoint/             a whole checkpoint with its metadata
    w/{thread}/namespace/checkpoint/task/index/  a pending write

The thread is the tag, so the writes of a task commit atomically. Long parts of a key are hashed. So each value begins
with a line of JSON that has the names in full, followed by the serializer's bytes.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from datetime import timedelta
from itertools import groupby, islice
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from flotta_cluster.requests.omitted import OMITTED
from langgraph.checkpoint.base import WRITES_IDX_MAP, BaseCheckpointSaver, CheckpointTuple, get_checkpoint_metadata

from flotta import AsyncTable, AsyncTransaction, Entry, InvalidArgumentError, Page, Table, Transaction
from flotta._core import arguments
from flotta.contrib._tables import fit_key, shared_table

if TYPE_CHECKING:
    from langchain_core.runnables import RunnableConfig as Config
    from langgraph.checkpoint.base import ChannelVersions, Checkpoint, CheckpointMetadata
    from langgraph.checkpoint.serde.base import SerializerProtocol

__all__ = ["Saver"]

PART_BYTES_MAX = 240  # a key has four such parts
PAGE_SIZE = 100
PAGE_BYTES = 2 << 20
FIRST_PAGE_SIZE = 4  # of `get_many`, which has no limit in bytes
WRITES_MARGIN_MS = 3_600_000  # LangGraph may store writes before their checkpoint, and they must not expire before it
Filter = dict[str, Any] | None
Writes = Sequence[tuple[str, Any]]
PendingWrites = list[tuple[str, str, Any]]


class Saver(BaseCheckpointSaver[int]):
    """Stores checkpoints in the table that the path of `url` names. It serves blocking and asyncio graphs.

    A checkpoint expires `ttl_ms` after it was stored; None or 0 means never.
    """

    def __init__(
        self, url: str, *, serde: SerializerProtocol | None = None, ttl_ms: float | timedelta | None = 0
    ) -> None:
        super().__init__(serde=serde)
        checked_ms = 0 if ttl_ms == 0 else arguments.ttl_ms(ttl_ms)
        self._ttl_ms = arguments.as_ttl(checked_ms)
        self._writes_ttl_ms = arguments.as_ttl(checked_ms + WRITES_MARGIN_MS) if checked_ms else None
        # A run should outlast a failover.
        self._table = shared_table(url, timeout_ms=10_000, refused_as="a call of the checkpointer")

    def put(
        self, config: Config, checkpoint: Checkpoint, metadata: CheckpointMetadata, new_versions: ChannelVersions
    ) -> Config:
        place, value = self._checkpoint_row(config, checkpoint, metadata)
        self._table.run(lambda table: table.put(_key("c", *place), value, ttl_ms=self._ttl_ms))
        return _config(*place)

    async def aput(
        self, config: Config, checkpoint: Checkpoint, metadata: CheckpointMetadata, new_versions: ChannelVersions
    ) -> Config:
        place, value = self._checkpoint_row(config, checkpoint, metadata)
        await self._table.arun(lambda table: table.put(_key("c", *place), value, ttl_ms=self._ttl_ms))
        return _config(*place)

    def put_writes(self, config: Config, writes: Writes, task_id: str, task_path: str = "") -> None:
        rows, first_wins = self._write_rows(config, writes, task_id, task_path)
        self._table.run(lambda table: table.transact(lambda t: self._put_except(t, rows, t.get_many(first_wins))))

    async def aput_writes(self, config: Config, writes: Writes, task_id: str, task_path: str = "") -> None:
        rows, first_wins = self._write_rows(config, writes, task_id, task_path)

        async def store(t: AsyncTransaction[bytes]) -> None:
            self._put_except(t, rows, await t.get_many(first_wins))

        await self._table.arun(lambda table: table.transact(store))

    def get_tuple(self, config: Config) -> CheckpointTuple | None:
        return next(self.list(_config(*_place(config)), limit=1), None)

    async def aget_tuple(self, config: Config) -> CheckpointTuple | None:
        return next(iter([saved async for saved in self.alist(_config(*_place(config)), limit=1)]), None)

    def list(
        self, config: Config | None, *, filter: Filter = None, before: Config | None = None, limit: int | None = None
    ) -> Iterator[CheckpointTuple]:
        query = _Query(config, filter, before, limit)

        def read_page(table: Table[bytes]) -> Sequence[CheckpointTuple]:
            matches = self._matches(query.read_page(table), filter, query.wanted)
            return self._with_writes(matches, [row for keys in _write_ranges(matches) for row in table.scan(**keys)])

        while query.has_more:
            page = self._table.run(read_page)
            query.advance(len(page))
            yield from page

    async def alist(
        self, config: Config | None, *, filter: Filter = None, before: Config | None = None, limit: int | None = None
    ) -> AsyncIterator[CheckpointTuple]:
        query = _Query(config, filter, before, limit)

        async def read_page(table: AsyncTable[bytes]) -> Sequence[CheckpointTuple]:
            matches = self._matches(await query.aread_page(table), filter, query.wanted)
            writes = [row for keys in _write_ranges(matches) async for row in table.scan(**keys)]
            return self._with_writes(matches, writes)

        while query.has_more:
            page = await self._table.arun(read_page)
            query.advance(len(page))
            for saved in page:
                yield saved

    def delete_thread(self, thread_id: str) -> None:
        self._delete(thread_id)

    def copy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        def copy(table: Table[bytes]) -> None:
            # No checkpoint appears before its writes.
            for kind, ttl_ms in (("w", self._writes_ttl_ms), ("c", self._ttl_ms)):
                source = _key(kind, source_thread_id)
                target = _key(kind, target_thread_id)
                for row in table.scan(source):
                    head, data = _split(row.value)
                    head["place"][0] = str(target_thread_id)
                    table.put(target + row.key.removeprefix(source), _join(head, data), ttl_ms=ttl_ms)

        self._table.run(copy)

    def delete_for_runs(self, run_ids: Sequence[str]) -> None:
        """Reads all checkpoints of the table."""
        runs = set(map(str, run_ids)) - {""}
        if runs:
            for head in self._table.run(lambda table: [_split(row.value)[0] for row in table.scan("c/")]):
                if head["run"] in runs:
                    self._delete(*head["place"])

    def prune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        if strategy not in ("keep_latest", "delete"):
            raise InvalidArgumentError(f"strategy is {strategy!r}; it must be 'keep_latest' or 'delete'")
        for thread in thread_ids:
            places = [(thread,)] if strategy == "delete" else self._obsolete(thread)
            for place in places:
                self._delete(*place)

    # Maintenance is rare, so it runs the blocking code in a thread.

    async def adelete_thread(self, thread_id: str) -> None:
        await asyncio.to_thread(self.delete_thread, thread_id)

    async def acopy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        await asyncio.to_thread(self.copy_thread, source_thread_id, target_thread_id)

    async def adelete_for_runs(self, run_ids: Sequence[str]) -> None:
        await asyncio.to_thread(self.delete_for_runs, run_ids)

    async def aprune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        await asyncio.to_thread(self.prune, thread_ids, strategy=strategy)

    def _obsolete(self, thread: str) -> Iterable[tuple[str, ...]]:
        """All but each namespace's latest checkpoint, and the ancestors from which it rebuilds a `DeltaChannel`."""
        history = {_place(saved.config): saved for saved in self.list({"configurable": {"thread_id": thread}})}
        for namespace in {place[1] for place in history}:
            places = [place for place in history if place[1] == namespace]
            counters = (history[place].metadata.get("counters_since_delta_snapshot", {}) for place in places)
            deltas = {channel for counter in counters for channel in counter}
            kept: CheckpointTuple | None = history.pop(places[0])
            while kept and kept.parent_config and (deltas := deltas - kept.checkpoint["channel_values"].keys()):
                kept = history.pop(_place(kept.parent_config), None)
        return history

    def _delete(self, *place: str) -> None:
        """Checkpoints go first, so that a failure leaves none without its writes."""
        self._table.run(lambda table: [table.delete_range(_key(kind, *place), count=False) for kind in "cw"])

    def _checkpoint_row(
        self, config: Config, checkpoint: Checkpoint, metadata: CheckpointMetadata
    ) -> tuple[tuple[str, str, str], bytes]:
        thread, namespace, parent = _place(config)
        place, metadata = (thread, namespace, checkpoint["id"]), get_checkpoint_metadata(config, metadata)
        if self._ttl_ms and metadata.get("counters_since_delta_snapshot"):
            raise InvalidArgumentError("ttl_ms would expire checkpoints that a DeltaChannel still needs; use `prune`")
        return place, self._dump(
            [checkpoint, metadata], place=place, parent=parent, run=str(metadata.get("run_id", ""))
        )

    def _write_rows(
        self, config: Config, writes: Writes, task: str, path: str
    ) -> tuple[dict[bytes, bytes], Sequence[bytes]]:
        """The rows, and the keys that keep a value they already have: all but errors, interrupts and the like."""
        rows = {}
        first_wins = []
        place = _place(config)
        for position, (channel, value) in enumerate(writes):
            index = WRITES_IDX_MAP.get(channel, position)
            key = _key("w", *place, task, index)
            rows[key] = self._dump(value, place=place, order=[path, task, index], channel=channel)
            if index >= 0:
                first_wins.append(key)
        return rows, first_wins

    def _put_except(
        self,
        t: Transaction[bytes] | AsyncTransaction[bytes],
        rows: dict[bytes, bytes],
        stored: Iterable[Entry[bytes] | None],
    ) -> None:
        for key in rows.keys() - {entry.key for entry in stored if entry is not None}:
            t.put(key, rows[key], ttl_ms=self._writes_ttl_ms)

    def _matches(self, rows: Iterable[Entry[bytes]], filter: Filter, limit: int | None) -> dict[bytes, CheckpointTuple]:
        """The first checkpoints that pass the filter, by the prefix of their writes' keys."""
        matches = ((b"w" + row.key[1:], saved) for row in rows if (saved := self._match(row, filter)))
        return dict(islice(matches, limit))

    def _match(self, row: Entry[bytes], filter: Filter) -> CheckpointTuple | None:
        head, data = _split(row.value)
        thread, namespace, checkpoint_id = head["place"]
        checkpoint, metadata = self.serde.loads_typed((head["type"], data))
        if any(metadata.get(name) != value for name, value in (filter or {}).items()):
            return None
        parent = _config(thread, namespace, head["parent"]) if head["parent"] else None
        return CheckpointTuple(_config(thread, namespace, checkpoint_id), checkpoint, metadata, parent)

    def _with_writes(
        self, matches: dict[bytes, CheckpointTuple], rows: Iterable[Entry[bytes]]
    ) -> Sequence[CheckpointTuple]:
        """The checkpoints with their pending writes. `rows` may also have those of other checkpoints."""
        rows_by_prefix = defaultdict(list)
        for row in rows:
            rows_by_prefix[_parent_key(_parent_key(row.key))].append(row)
        return [saved._replace(pending_writes=self._writes(rows_by_prefix[key])) for key, saved in matches.items()]

    def _writes(self, rows: Iterable[Entry[bytes]]) -> PendingWrites:
        ordered = sorted((_split(row.value) for row in rows), key=lambda write: write[0]["order"])
        load = self.serde.loads_typed
        return [(head["order"][1], head["channel"], load((head["type"], data))) for head, data in ordered]

    def _dump(self, value: object, **head: object) -> bytes:
        head["type"], data = self.serde.dumps_typed(value)
        return _join(head, data)


class _Query:
    """Reads the checkpoints of the narrowest range that has all matches, newest first, a page at a time.

    Keys are in checkpoint order only within a namespace. So a query across namespaces first scans just the keys, and
    sorts them. Only `advance` moves on to the next page, so a read can be retried.
    """

    def __init__(self, config: Config | None, filter: Filter, before: Config | None, limit: int | None) -> None:
        self.wanted = limit if limit is None else arguments.within("limit", limit, 0, sys.maxsize)
        self.has_more = limit != 0
        self._id = _id(config)
        self._before = _id(before)
        self._is_filtered = bool(filter)
        self._page: Sequence[Entry[bytes]] = ()
        self._is_last_page = False
        self._keys: list[bytes] | None = None  # across namespaces: those that are left, oldest first
        self._keys_per_page = FIRST_PAGE_SIZE
        self._prefix = b"c/"
        self._end: bytes = OMITTED
        self._is_ordered = False
        if config and (given := config.get("configurable", {})).get("thread_id") is not None:
            thread, namespace, _ = _place(config)
            self._prefix = _key("c", thread)
            self._is_ordered = given.get("checkpoint_ns") is not None
            if self._is_ordered:
                self._prefix = _key("c", thread, namespace, self._id) if self._id else _key("c", thread, namespace)
                if self._before and self._id:  # that bound is outside the prefix, so `_sorted_keys` applies it
                    self._is_ordered = False
                elif self._before:
                    self._end = _key("c", thread, namespace, self._before)

    def read_page(self, table: Table[bytes]) -> Sequence[Entry[bytes]]:
        if self._is_ordered:
            scan = table.scan(self._prefix, end=self._end, reverse=True, page_size=self._page_size(PAGE_SIZE))
            return self._scanned(next(scan.pages()))
        if self._keys is None:
            self._keys = self._sorted_keys(row.key for row in table.scan(self._prefix, keys_only=True))
        return self._fetched(table.get_many(self._next_keys()))

    async def aread_page(self, table: AsyncTable[bytes]) -> Sequence[Entry[bytes]]:
        if self._is_ordered:
            scan = table.scan(self._prefix, end=self._end, reverse=True, page_size=self._page_size(PAGE_SIZE))
            return self._scanned(await anext(scan.pages()))
        if self._keys is None:
            self._keys = self._sorted_keys([row.key async for row in table.scan(self._prefix, keys_only=True)])
        return self._fetched(await table.get_many(self._next_keys()))

    def advance(self, matches: int) -> None:
        """Move past the page that was read last, in which so many checkpoints have matched."""
        if self._keys is None:
            self._end = self._page[-1].key if self._page else self._end
        else:
            del self._keys[-self._page_size(self._keys_per_page) :]
            largest = max((len(row.value) for row in self._page), default=PAGE_BYTES)
            self._keys_per_page = max(1, min(PAGE_SIZE, PAGE_BYTES // largest))
        if self.wanted is not None:
            self.wanted -= matches
        self.has_more = self.wanted != 0 and not self._is_last_page

    def _page_size(self, most: int) -> int:
        return most if self.wanted is None or self._is_filtered else min(most, self.wanted)

    def _next_keys(self) -> list[bytes]:
        return (self._keys or [])[-self._page_size(self._keys_per_page) :][::-1]

    def _scanned(self, page: Page[bytes]) -> Sequence[Entry[bytes]]:
        self._page = page.entries
        self._is_last_page = not page.token
        return self._page

    def _fetched(self, rows: Sequence[Entry[bytes] | None]) -> Sequence[Entry[bytes]]:
        self._page = [row for row in rows if row is not None]
        self._is_last_page = len(rows) == len(self._keys or ())
        return self._page

    def _sorted_keys(self, keys: Iterable[bytes]) -> list[bytes]:
        wanted = _part(self._id)
        before = _part(self._before)
        ordered = sorted((key.split(b"/")[-2], key) for key in keys)
        return [key for part, key in ordered if wanted in (b"", part) and not b"" < before <= part]


def _part(name: object) -> bytes:
    return fit_key(quote(str(name), safe=":|"), PART_BYTES_MAX)


def _key(kind: str, *parts: object) -> bytes:
    thread, *rest = map(_part, parts)
    return b"/".join([kind.encode(), b"{%s}" % thread, *rest, b""])


def _parent_key(key: bytes) -> bytes:
    """The key without its last part."""
    return key[: key.rindex(b"/", 0, -1) + 1]


def _write_ranges(prefixes: Iterable[bytes]) -> Iterator[dict[str, Any]]:
    """The arguments of scans that cover all these prefixes of checkpoints' writes: one scan for each namespace."""
    for namespace, group in groupby(sorted(prefixes), _parent_key):
        keys = list(group)
        yield {"prefix": namespace, "start": keys[0], "end": keys[-1][:-1] + b"0"}  # "0" follows "/"


def _id(config: Config | None) -> str:
    return str((config or {}).get("configurable", {}).get("checkpoint_id") or "")


def _place(config: Config) -> tuple[str, str, str]:
    return str(config["configurable"]["thread_id"]), config["configurable"].get("checkpoint_ns") or "", _id(config)


def _config(thread: str, namespace: str, checkpoint_id: str) -> Config:
    return {"configurable": {"thread_id": thread, "checkpoint_ns": namespace, "checkpoint_id": checkpoint_id}}


def _join(head: dict[str, Any], data: bytes) -> bytes:
    return json.dumps(head).encode() + b"\n" + data


def _split(value: bytes) -> tuple[dict[str, Any], bytes]:
    head, _, data = value.partition(b"\n")
    return json.loads(head), data
