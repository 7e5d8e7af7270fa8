"""Refuses a bound of another type than the rows' keys. `bound_types` decides; this module reads the rows.

A scan shows its own rows, so it needs a further request only if it finds none. A client remembers the shapes of bounds
that rows have confirmed, and does not read for those again, except before it writes a range.
"""

from __future__ import annotations

from collections.abc import Sequence

from flotta_cluster.requests.bound_types import BoundTypes, Probe, bound_types_of
from flotta_cluster.requests.range_rules import KeyRange
from flotta_proto.flotta.kv_pb2 import ScanRequest
from flotta_proto.kvdb.gateway_pb2 import ReadOptions, Status

from flotta._async.scans import AsyncPager, AsyncScan
from flotta._core.key_ranges import RANGE_RULES
from flotta._core.messages import scan_request
from flotta._core.paging.pages import ScanReply

SHAPES_MAX = 1_024


class AsyncBoundCheck:
    """The check of one range. `options` are those of the read that it belongs to; the default is a STRONG read."""

    def __init__(self, pager: AsyncPager, types: BoundTypes, options: ReadOptions | None = None) -> None:
        self._pager = pager
        self._types = types
        self._options = options

    def is_confirmed(self) -> bool:
        return self._shape() in self._pager._calls.cluster.bound_shapes

    async def check_range(self) -> None:
        """For a call that returns no rows."""
        inside = await self._read(self._types.probes_inside())
        await self.check_result(inside)
        self._remember(inside)

    async def check_result(self, keys: Sequence[bytes]) -> None:
        """Given the keys that a read has found, in either order."""
        if keys:
            self._types.check_inside((keys[0], keys[-1]))
        elif not self.is_confirmed():
            outside = await self._read(self._types.probes_outside())
            self._types.check_outside(outside)
            self._remember(outside)

    async def _read(self, probes: list[Probe]) -> list[bytes]:
        keys = []
        for probe in probes:
            request = scan_request(*probe.keys, reverse=probe.reverse)
            request.keys_only = True
            if self._options is not None:
                request.options.CopyFrom(self._options)
            if entry := await AsyncScan[bytes](self._pager, request, 1, 0).first():
                keys.append(entry.key)
        return keys

    def _remember(self, keys: list[bytes]) -> None:
        if self._types.is_confirmed_by(keys):
            shapes = self._pager._calls.cluster.bound_shapes
            if len(shapes) >= SHAPES_MAX:
                shapes.clear()
            shapes.add(self._shape())

    def _shape(self) -> tuple[str, tuple[bytes, ...]]:
        return self._pager._calls.table, self._types.shape()


class AsyncCheckingPager(AsyncPager):
    """A pager that requests pages through another one, and compares their rows with the bounds."""

    def __init__(self, pager: AsyncPager, types: BoundTypes) -> None:
        super().__init__(pager._calls)
        self._pager = pager
        self._types = types

    async def ask(self, request: ScanRequest, dropped: int = 0) -> ScanReply:
        reply = await self._pager.ask(request, dropped)
        if reply.keys or _shows_empty_range(request, reply):
            await AsyncBoundCheck(self._pager, self._types, request.options).check_result(reply.keys)
        return reply


def _shows_empty_range(request: ScanRequest, reply: ScanReply) -> bool:
    covers_range = not (request.page_token or request.seek or reply.columns.next_page_token)
    return covers_range and reply.status.code == Status.OK and not reply.columns.count


def checking_bounds(pager: AsyncPager, keys: KeyRange) -> AsyncPager:
    """The pager for a scan of `keys`."""
    types = bound_types_of(keys, RANGE_RULES)
    return pager if types is None else AsyncCheckingPager(pager, types)


async def check_read_bounds(pager: AsyncPager, keys: KeyRange, options: ReadOptions | None = None) -> None:
    """Before a read that shows no keys, such as a count."""
    if (types := bound_types_of(keys, RANGE_RULES)) is not None:
        check = AsyncBoundCheck(pager, types, options)
        if not check.is_confirmed():
            await check.check_range()


async def check_written_bounds(pager: AsyncPager, keys: KeyRange) -> None:
    """Before a range is deleted or rewritten."""
    if (types := bound_types_of(keys, RANGE_RULES)) is not None:
        await AsyncBoundCheck(pager, types).check_range()
