"""Checks that a machine resolves the names of its cluster, and still has the address of its own.

Open connections outlive such faults, which would otherwise show only at the next restart.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from flotta_cluster.health.kinds import ADDRESS_LOST, NAME_LOOKUPS_SLOW, NAME_UNRESOLVED
from flotta_cluster.text_format import name_some
from flotta_proto.kvdb.coordinator_pb2 import NodeNotice
from flotta_runtime.beats import next_beat
from flotta_runtime.config.addresses import split_address
from flotta_runtime.network import dialing

from flotta_server import own_addresses

PERIOD_S: Final = 10.0
SLOW_S: Final = 1.0
CONNECT_S: Final = 2.0


class Lookup(NamedTuple):
    """The result of resolving one host name."""

    ips: Sequence[str] = ()
    error: str = ""
    is_slow: bool = False


class NameChecks:
    """A machine's periodic lookups of its cluster's host names.

    `run()` is its only task. `address`: one of its own services. `peers` may change. `on_moved` is called when its name
    has got other IP addresses.
    """

    def __init__(self, address: str, peers: Collection[str], on_moved: Callable[[], None]) -> None:
        self._address = address
        self._host, self._port = split_address(address)
        self._peers = peers
        self._on_moved = on_moved
        self._lookups: dict[str, Lookup] = {}
        self._has_had_address = False  # behind NAT, it never has
        self._lost_address = ""

    def notices(self) -> Iterator[NodeNotice]:
        if self._lost_address:
            yield NodeNotice(kind=ADDRESS_LOST, text=self._lost_address)
        yield from lookup_notices(self._lookups)

    async def run(self) -> None:
        while True:
            await self.check()
            await next_beat(PERIOD_S)

    async def check(self) -> None:
        hosts = {self._host, *(split_address(peer)[0] for peer in self._peers)}
        self._lookups = {host: self._lookups.get(host, Lookup()) for host in hosts}
        previous_ips = self._lookups[self._host].ips
        async with asyncio.TaskGroup() as tasks:
            for host in hosts:
                tasks.create_task(self._look_up(host))
        own_ips = self._lookups[self._host].ips
        if previous_ips and set(own_ips) != set(previous_ips):
            self._on_moved()
        self._lost_address = await self._why_address_is_lost(own_ips) if own_ips else ""

    async def _look_up(self, host: str) -> None:
        """Records the result of a lookup. A slow one is noted before it ends."""
        lookup = asyncio.ensure_future(dialing.resolve(host))
        try:
            _, pending = await asyncio.wait([lookup], timeout=SLOW_S)
            if pending:
                self._lookups[host] = self._lookups[host]._replace(is_slow=True)
            self._lookups[host] = Lookup(await lookup, is_slow=bool(pending))
        except dialing.UnresolvedError as error:
            self._lookups[host] = Lookup(error=str(error))
        finally:
            lookup.cancel()

    async def _why_address_is_lost(self, ips: Sequence[str]) -> str:
        if any(map(own_addresses.is_local, ips)):
            self._has_had_address = True
            return ""
        if not self._has_had_address:
            error = await dialing.connection_error(self._address, CONNECT_S)
            if error is None or isinstance(error, ConnectionRefusedError):
                return ""
        return lost_address_text(self._host, ips, own_addresses.source_ip(ips[0], self._port))


def lookup_notices(lookups: Mapping[str, Lookup]) -> Iterator[NodeNotice]:
    advice = "check its name servers (/etc/resolv.conf), the DNS records and /etc/hosts"
    if failed := sorted(host for host, lookup in lookups.items() if lookup.error):
        text = f"cannot resolve {name_some(failed)}, so new connections fail ({lookups[failed[0]].error}): {advice}"
        yield NodeNotice(kind=NAME_UNRESOLVED, text=text)
    if slow := sorted(host for host, lookup in lookups.items() if lookup.is_slow and not lookup.error):
        text = f"has slow DNS: a lookup of {name_some(slow)} takes over {SLOW_S:g} s, which delays new connections"
        yield NodeNotice(kind=NAME_LOOKUPS_SLOW, text=f"{text}; {advice}")


def lost_address_text(host: str, ips: Sequence[str], source_ip: str) -> str:
    """The text of the notice. `source_ip`: the machine's address on the route to `ips`; empty: there is none."""
    text = f"does not have the IP address {name_some(ips)}"
    if host not in ips:
        text += f", to which {host} resolves"
    if not source_ip:
        return f"{text}, and has no route to that network: check its interface, cable and DHCP (ip address)"
    remedy = "give it the old address again"
    if host not in ips:
        remedy = f"correct the stale name in DNS or /etc/hosts, or {remedy}"
    return f"{text}, but {source_ip}: {remedy}"
