"""A storage node's connections to coordinators and other nodes, and the credentials that protect them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from flotta_consensus.api import Failpoints
from flotta_consensus.identity import DataDirectory
from flotta_consensus.link_transport import LINK_KEEPALIVE_MS, LinkTransport
from flotta_runtime.clock import Clock
from flotta_runtime.links import open_links
from flotta_runtime.logging import get_logger
from flotta_runtime.own_cluster import OwnCluster
from flotta_runtime.process.disk_account import DiskAccount
from flotta_runtime.rpc.coordinator_link import CoordinatorLink
from flotta_runtime.rpc.coordinator_list import CoordinatorList
from flotta_runtime.rpc.grpcio_tls import open_channel
from flotta_runtime.rpc.server import dialer
from flotta_runtime.rpc.turns import Turns
from flotta_runtime.security.method_access import Access
from flotta_runtime.throttle import Throttle
from flotta_runtime.tls.native_tls import linked_tls

from flotta_storage.cluster.roster_file import RosterFile
from flotta_storage.replicas.membership import MembershipClient
from flotta_storage.replicas.stamps import SteadyClock
from flotta_storage.requests.connection import UNSENT_BYTES_MAX
from flotta_storage.settings import StorageSettings


class NodeNetwork:
    """A storage node's connections to the coordinators and to other nodes.

    `address_of` finds another node by its number.
    """

    def __init__(
        self,
        settings: StorageSettings,
        directory: DataDirectory,
        clock: Clock,
        failpoints: Failpoints,
        account: DiskAccount,
        address_of: Callable[[int], str | None],
    ) -> None:
        self._log = get_logger("storage.links", node=settings.node_id)
        self._throttle = Throttle(clock)
        token, *tokens_also = settings.tokens()
        self.cluster = OwnCluster(directory.identity.cluster_id)
        self.access = Access(token, *tokens_also, belongs=lambda: (settings.node_id, self.cluster.cluster_id))
        self.tls = settings.tls()
        dial = self.dial = dialer(token, self.tls, self.cluster)
        self.roster_file = RosterFile(directory.path)
        self.coordinators = CoordinatorList(self.cluster, settings.coordinators, dial, store=self.roster_file.store)
        if self.cluster.cluster_id:  # otherwise the settings choose the cluster
            self.coordinators.addresses.reset(self.roster_file.stored)
        self.coordinator_link = CoordinatorLink(self.coordinators.addresses, dial, self.cluster.objection)
        self.membership = MembershipClient(dial)
        self.turns = Turns()
        self.links = open_links(
            self.turns,
            unsent_bytes_max=UNSENT_BYTES_MAX,
            keepalive_ms=LINK_KEEPALIVE_MS,
            tls=linked_tls(self.tls),
            report=self.log_link_problem,
        )
        self.clock = SteadyClock(clock)  # the one that other nodes compare with theirs
        self.transport = LinkTransport(
            directory,
            address_of,
            self.links,
            token=token,
            tokens_also=tokens_also,
            channels=partial(open_channel, self.tls),
            failpoints=failpoints,
            report=lambda text: self._log.warning("peer", reason=text),
            wall_ms=self.clock.now_ms,
            monotonic_ms=clock.elapsed_ms,
            disk_account=account,
        )

    def unreachable(self) -> tuple[str, ...]:
        """The addresses that this node cannot connect to."""
        return (*self.links.unreachable(), *self.coordinators.unreachable)

    def log_link_problem(self, text: str) -> None:
        left_out = self._throttle.admit("link")
        if left_out is not None:
            self._log.warning("link", reason=text, left_out=left_out)

    async def close(self) -> None:
        await self.membership.nodes.close()
        await self.coordinator_link.close()
        await self.coordinators.close()
        self.links.shut_down()
