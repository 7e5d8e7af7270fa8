"""A coordinator with the setting `join` and an empty data directory: it waits to be admitted, and never founds a
cluster. Its surveys report its address to the members, and keep its list of them current."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from flotta_consensus.identity import DataDirectory
from flotta_proto.flotta.roster_pb2 import CoordinatorIdentity, RosterSurvey
from flotta_replica.node.formation import Admitted
from flotta_runtime.logging import get_logger
from flotta_runtime.rpc.server import Channels, Dial

from flotta_coordinator.known_roster import KnownRoster
from flotta_coordinator.recovery.coordinator_recovery import ask
from flotta_coordinator.recovery.founding import admission

POLL_MS = 1_000


async def wait_as_spare(directory: DataDirectory, known: KnownRoster, join: Sequence[str], dial: Dial) -> None:
    """Return once the directory belongs to the cluster. StartupError if the coordinators refuse it."""
    mine = directory.identity
    asker = CoordinatorIdentity(node_id=mine.node_id, store_id=mine.store_id, address=known.own_address)
    get_logger("coordinator", node=mine.node_id).info("waiting as a spare", join=list(join))
    newest = RosterSurvey()
    channels = Channels(dial)
    try:
        while True:
            addresses = dict.fromkeys((*join, *(peer.address for peer in newest.peers)))
            answers = await asyncio.gather(*(ask(channels[address], asker) for address in addresses))
            for address, answer in zip(addresses, answers, strict=True):
                if not isinstance(answer, RosterSurvey) or not answer.identity.cluster_id:
                    continue
                if answer.roster.version >= newest.roster.version:
                    newest = answer
                    is_listed = any(peer.node_id == mine.node_id for peer in answer.peers)
                    admitted = await admission(known, channels[address], mine) if is_listed else None
                    if isinstance(admitted, Admitted):
                        directory.adopt(admitted.cluster_id, admitted.node_num)
                        return
            await asyncio.sleep(POLL_MS / 1000)
    finally:
        await channels.close()
