"""Copies the disks of simulated machines, to put them on other machines or to bring back an older state."""

from __future__ import annotations

import json
import random

from flotta_consensus.identity import PEERS_FILE, PeerBook
from flotta_consensus.start_file import START_FILE

from flotta_sim.cluster_node import ClusterNode
from flotta_sim.directory import PLACE, SimSmallFiles
from flotta_sim.engine import SimEngine
from flotta_sim.files import SimFiles
from flotta_sim.node import SimNode


class DiskImage:
    """The log, rows and snapshots of a machine, as a power cut would leave them, like a snapshot of its volume. With
    `is_down`, the image has everything; the machine must be down."""

    def __init__(self, node: SimNode, engine: SimEngine, rng: random.Random, *, is_down: bool = False) -> None:
        self._rng = rng
        self._log = node.disk.copied(rng.getrandbits(63))
        self._engine = SimEngine()
        self._engine.take_from(engine)
        self._files = SimFiles(rng)
        self._files.take_from(node.files)
        if not is_down:
            self._log.crash()
            self._files.crash()

    def put_on(self, node: SimNode, engine: SimEngine) -> None:
        """Replace the node's log, rows and snapshots. The node must be down, and `engine` must be its own."""
        node.disk = self._log.copied(self._rng.getrandbits(63))
        engine.take_from(self._engine)
        node.files.take_from(self._files)


class ProcessImage(DiskImage):
    """A `DiskImage` with the records of a process: its identity, its starts and its peers."""

    def __init__(self, process: ClusterNode, rng: random.Random) -> None:
        super().__init__(process, process.durable.engine, rng)
        self._stored = process.stored
        self._small_files = SimSmallFiles()
        self._small_files.take_from(process.small_files)

    @property
    def start_number(self) -> int:
        """The number of the last start on record."""
        return int(json.loads(self._small_files.read(PLACE / START_FILE))["number"])

    @property
    def peers(self) -> set[int]:
        """The numbers of the peers on record."""
        return set(PeerBook(PLACE / PEERS_FILE, self._small_files).numbers())

    def start_on(self, process: ClusterNode) -> None:
        """Give this disk to a process that is down. The caller starts the process."""
        self.put_on(process, process.durable.engine)
        process.stored = self._stored
        process.small_files.take_from(self._small_files)
