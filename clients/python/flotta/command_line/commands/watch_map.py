"""`flotta watch-map`: prints changes of the shard map as they happen."""

from __future__ import annotations

import asyncio
import contextlib
import json
from dataclasses import asdict
from typing import Annotated

from flotta_cluster.shard_map import ShardMap

from flotta._async.channels import AsyncChannels
from flotta._async.map_watch import AsyncMapWatch
from flotta._core.arguments import tls_of
from flotta._core.fixtures import cluster_guard
from flotta.command_line.commands.rows.keys import Json
from flotta.command_line.commands.status import Coordinators, no_map_hint
from flotta.command_line.declarations import Option
from flotta.command_line.endpoints import Endpoints
from flotta.command_line.map_changes import changes
from flotta.command_line.support import find, run
from flotta.command_line.tables import console
from flotta.errors import InvalidArgumentError, UnavailableError

Count = Annotated[int | None, Option("--count", "-n", min=1, metavar="N", help="Exit after N map updates.")]


def watch_map(count: Count = None, coordinators: Coordinators = None, json_: Json = False) -> None:
    """Stream changes to the shard map.

    Runs until Ctrl-C. Changes in quick succession may be combined. With --json, each line has a map version and the
    changes to nodes and shards since the previous line.

    Examples:
        flotta watch-map
    """
    where = find(coordinators=coordinators)
    with contextlib.suppress(KeyboardInterrupt):
        run(_follow(where, count, json_), where, no_map_hint(where))


async def _follow(where: Endpoints, count: int | None, json_: bool) -> None:
    cluster_guard.check(where.coordinators)
    news: asyncio.Queue[tuple[ShardMap, ShardMap]] = asyncio.Queue()
    channels = AsyncChannels(tls_of(where.tls))
    secrets = where.coordinator_secrets()
    watch = AsyncMapWatch(
        where.coordinators,
        channels,
        lambda before, after: news.put_nowait((before, after)),
        grace_s=0,
        secrets_for=secrets.for_addresses,
    )
    try:
        if not await watch.fetch():
            if watch.mixed:
                raise InvalidArgumentError(f"{where.coordinators_from}: {watch.mixed}")
            if watch.refusal:
                raise secrets.error(watch.refusal, *where.coordinators)
            source = f"(addresses from {where.coordinators_from})"
            raise UnavailableError(f"no coordinator responded {source}: {watch.trouble}")
        if watch.current.version:
            news.get_nowait()
        current = watch.current
        if json_:
            print(json.dumps({"map_version": current.version, "changes": []}), flush=True)
        else:
            console().print(
                f"map {current.version}: {len(current.nodes)} nodes, {len(current.shards)} shards; waiting for changes"
            )
        await watch.start()
        while count is None or count > 0:
            _show_changes(*await news.get(), json_)
            count = None if count is None else count - 1
    finally:
        await watch.stop()
        await channels.close()


def _show_changes(before: ShardMap, after: ShardMap, json_: bool) -> None:
    map_changes = changes(before, after)
    if json_:
        print(
            json.dumps({"map_version": after.version, "changes": [asdict(map_change) for map_change in map_changes]}),
            flush=True,
        )
        return
    out = console()
    for change in map_changes or ():
        out.print(f"map {after.version}: {f'{change.kind} {change.subject}'.strip()}: {change.text}", soft_wrap=True)
    if not map_changes:
        out.print(f"map {after.version}: no node or shard changed")
