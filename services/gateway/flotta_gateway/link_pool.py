"""The links to storage nodes. A link is made when a node has its first replica on the map, or on first use. It is
closed at a change of the map, if the node has no replica there and the link has no open requests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import reduce

from flotta_native import FastPathRouter
from flotta_runtime.links import LinkMaker
from flotta_runtime.process.tasks import Supervisor

from flotta_gateway.dispatch.call import GatewayCall
from flotta_gateway.storage_link import LinkEvents, StorageLink, StorageLinkOptions


class LinkPool:
    """One link for each address. `hello` makes the greeting to storage nodes, from the id of the cluster. Set `events`
    before the first use."""

    def __init__(
        self,
        supervisor: Supervisor,
        options: StorageLinkOptions,
        links: LinkMaker,
        hello: Callable[[str], bytes],
        jitter: Callable[[], float],
        router: FastPathRouter,
    ) -> None:
        self._supervisor = supervisor
        self._options = options
        self._maker = links
        self._hello_of = hello
        self._hello = hello("")
        self._jitter = jitter
        self._router = router
        self._links: dict[str, StorageLink[GatewayCall]] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._sent = (0, 0)  # frames and requests over links that are closed now
        self.events: LinkEvents[GatewayCall] | None = None

    def link_to(self, address: str) -> StorageLink[GatewayCall]:
        link = self._links.get(address)
        if link is None:
            if self.events is None:
                raise RuntimeError("LinkPool.events must be set before the first use")
            link = StorageLink(
                address, self.events, self._options, self._maker, self._hello, self._jitter, self._router
            )
            self._links[address] = link
            self._tasks[address] = self._supervisor.spawn(f"link {address}", link.run())
        return link

    def belong_to(self, cluster_id: str) -> None:
        """Name this cluster in the greeting of all links that are made from now on."""
        self._hello = self._hello_of(cluster_id)

    def keep(self, addresses: Iterable[str]) -> None:
        """Connect to `addresses` before the first request, and close other links that have no open requests."""
        wanted = set(addresses)
        for address in sorted(wanted):
            self.link_to(address)
        for address, link in list(self._links.items()):
            if address not in wanted and link.requests_open == 0:
                self._sent = _added(self._sent, link.sent())
                del self._links[address]
                self._tasks.pop(address).cancel()

    def links(self) -> list[StorageLink[GatewayCall]]:
        return list(self._links.values())

    def sent(self) -> tuple[int, int]:
        """How many frames and requests have gone to storage nodes."""
        return reduce(_added, (link.sent() for link in self._links.values()), self._sent)


def _added(one: tuple[int, int], other: tuple[int, int]) -> tuple[int, int]:
    return one[0] + other[0], one[1] + other[1]
