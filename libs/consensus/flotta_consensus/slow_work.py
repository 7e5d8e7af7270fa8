"""Does the slow work of a turn as `core/effects.py` describes it, most of it in worker threads.

Each job is a coroutine in the event loop. An exception from it must end the process.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Any, TypeVar

import flotta_native
from flotta_runtime import path_checks
from flotta_runtime.library_errors import NO_SPACE_ERRNOS
from flotta_runtime.threads import ThreadPool, to_thread

from flotta_consensus.api import Failpoints, StateCorrupt
from flotta_consensus.core.effects import BuildSnapshot, Effects, Flush, HostEvent, InstallSnapshot, SendSnapshot
from flotta_consensus.core.manifest import SnapshotManifest
from flotta_consensus.opening import OpenedLog
from flotta_consensus.snapshot_space import free_bytes
from flotta_consensus.transport import Transport

T = TypeVar("T")
Work = Coroutine[Any, Any, None]
BUILD_PROGRESS_SECONDS = 1.0


class SlowWork:
    """Carries out the flushes and snapshot work that the driver's turns ask for."""

    def __init__(
        self, opened: OpenedLog, transport: Transport, failpoints: Failpoints, report: Callable[[HostEvent], None]
    ) -> None:
        self._host = opened.host
        self._driver = opened.driver
        self._files = opened.files
        self._transport = transport
        # Two pools, so that a flush never waits for a large snapshot.
        self._short = ThreadPool(2, "flotta-short")
        self._bulk = ThreadPool(2, "flotta-bulk")
        self._failpoints = failpoints
        self._report = report

    def start(self, effects: Effects) -> Iterator[Work]:
        yield from (self._flush(flush) for flush in effects.flushes)
        yield from (self._build(build) for build in effects.builds)
        yield from (self._send(offer) for offer in effects.sends)
        yield from (self._install(install) for install in effects.installs)
        if effects.checks:
            yield self._check(effects.checks)
        yield from (self._delete(group, first_kept) for group, first_kept in effects.superseded)

    def shutdown(self) -> None:
        """Block until running work has ended. Work that has not begun is dropped."""
        self._short.shutdown(wait=True, cancel_futures=True)
        self._bulk.shutdown(wait=True, cancel_futures=True)

    async def statuses(self, groups: Sequence[int] | None) -> list[flotta_native.GroupStatus]:
        """The status of each of these groups that still exists; None: of all. A thread asks the host, which answers
        after its present sync."""
        return await self._in_thread(self._host.status, groups)

    async def _in_thread(self, function: Callable[..., T], *arguments: Any) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._short, function, *arguments)

    async def _flush(self, flush: Flush) -> None:
        def work() -> int:
            self._failpoints.reach("consensus.before_flush")
            index = flush.run()
            self._failpoints.reach("consensus.after_flush")
            return index

        index = await self._in_thread(work)
        self._driver.flushed(flush.group, index)
        if not self._driver.installing(flush.group):
            # Delete received files that were never installed: the state is newer.
            await self._in_thread(self._files.delete_incoming, flush.group, index)

    async def _check(self, groups: list[int]) -> None:
        free = await self._in_thread(free_bytes, self._files.built_dir.parent)
        self._driver.checked(groups, await self.statuses(groups), free)

    async def _build(self, build: BuildSnapshot) -> None:
        writing = asyncio.get_running_loop().run_in_executor(self._bulk, self._files.build, build.group, build.source)
        try:
            # The write always ends, and so does the work that its thread does first. So waiting counts as progress.
            while not (await asyncio.wait({writing}, timeout=BUILD_PROGRESS_SECONDS))[0]:
                self._driver.snapshot_build_progress(build.group)
            manifest = await writing
        except OSError as error:
            is_full = error.errno in NO_SPACE_ERRNOS
            if not (is_full or (isinstance(error, StateCorrupt) and self._driver.renews)):
                raise  # the disk fails: trust nothing more to it
            # The disk is full, or the state is corrupt and will be renewed. Nothing is lost, and the host asks again.
            self._driver.snapshot_build_failed(build.group)
            self._report(HostEvent(build.group, "snapshot_build_failed", build.index, str(error)))
            return
        finally:
            writing.cancel()
        self._driver.snapshot_built(build.group, manifest)

    async def _send(self, offer: SendSnapshot) -> None:
        path = self._files.path_of(SnapshotManifest.decode(offer.manifest))
        ok = await to_thread(path_checks.exists, path) and await self._transport.send_snapshot(
            offer, path, lambda: self._driver.snapshot_progress(offer)
        )
        is_lost = not ok and not await to_thread(path_checks.exists, path)
        self._driver.snapshot_sent(offer, ok, file_lost=is_lost)

    async def _install(self, install: InstallSnapshot) -> None:
        self._failpoints.reach("consensus.before_install")
        sink = install.machine.restore(install.manifest.size_bytes)
        await asyncio.get_running_loop().run_in_executor(self._bulk, self._files.feed, install.manifest, sink)
        self._failpoints.reach("consensus.before_install_commit")
        self._driver.install(install.group, sink)
        self._failpoints.reach("consensus.after_install_commit")
        await self._in_thread(self._files.delete_incoming, install.group, install.index)
        self._failpoints.reach("consensus.after_install_delete")

    async def _delete(self, group: int, first_kept: int) -> None:
        await self._in_thread(self._files.delete_built, group, first_kept)
