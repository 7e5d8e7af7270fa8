"""Repairs replicas whose rows cannot be read, because a block of a file is corrupt or lost.

The engine remembers every failed read (`read_errors.py`). A corrupt replica that leads
its shard first hands leadership to another one. Then it asks the new leader for a snapshot, which replaces
its files. It keeps its id, its votes and its log, so the members of the shard do not change, and no acknowledged write
is at risk.

Invariants:
- A copy begins only while the other voters are a quorum, because the replica takes no entries until it is done. A shard
  with two voters pauses for the copy instead.
- Corrupt replicas of one shard are copied at the same time only while the others are a quorum. Otherwise the one with
  the smallest id comes first. This module hands the leadership to none of them. Nothing is copied from a corrupt
  leader, which could not send all rows.
- If the shard has no other replica, it stays as it is, and serves what can be read.
- Nothing more is copied to a disk that keeps failing.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from flotta_consensus.api import Members
from flotta_consensus.groups import Groups
from flotta_proto.flotta import storage_pb2 as pb
from flotta_replica.engine.rocks_engine import RocksEngine
from flotta_runtime import library_errors
from flotta_runtime.clock import SYSTEM_CLOCK
from flotta_runtime.logging import get_logger

from flotta_storage.core.moves import next_leader
from flotta_storage.disk.corruption_limits import Corruption, is_failing, others_suffice, recent, with_corruption
from flotta_storage.node_parts import NodeParts
from flotta_storage.replicas.replica_spaces import group_of_space
from flotta_storage.replicas.replica_table import Replica
from flotta_storage.upkeep.leader_duties import LeaderDuties

LOOK_S: Final = 0.1
ASK_AGAIN_S: Final = 1.0
SURVEY_MS: Final = 1_000
NOTICE_KEPT_S: Final = 60.0  # `flotta status` shows a copied replica for this time
SHOWN_MAX: Final = 4
CORRUPTION_FILE: Final = "damage.json"  # it is outside of RocksDB, because that is what is corrupt


@dataclass(slots=True)
class _CorruptReplica:
    """One corrupt replica. `waits_for`: why it is not being copied yet."""

    shard_id: str
    reason: str
    waits_for: str = ""
    is_alone: bool = False  # the shard has no other voter
    asked_s: float = -ASK_AGAIN_S  # when other nodes were last asked
    ended_s: float | None = None  # when the replica was whole again; None: it is still corrupt


class ReplicaRepairs:
    """Repairs this node's corrupt replicas. `run()` is its one task."""

    def __init__(self, parts: NodeParts, engine: RocksEngine, host: Groups, duties: LeaderDuties) -> None:
        self._engine = engine
        self._host = host
        self._duties = duties
        self._replicas = parts.replicas
        self._model = parts.model
        self._nodes = parts.asker.nodes
        self._folder = parts.directory.path
        self._cases: dict[int, _CorruptReplica] = {}  # by group
        self._known = _read_corruption(self._folder)
        self._log = get_logger("storage.damage")
        self.found = 0
        self.renewed = 0

    async def run(self) -> None:
        """Polls while there is corruption, and otherwise waits for the engine to report some."""
        added = asyncio.Event()
        corrupt_spaces = self._engine.corrupt_spaces
        with corrupt_spaces.reporting(partial(asyncio.get_running_loop().call_soon_threadsafe, added.set)):
            while True:
                added.clear()
                await self.poll()
                if corrupt_spaces or self._cases:
                    await asyncio.sleep(LOOK_S)
                else:
                    await added.wait()

    async def poll(self) -> None:
        """One round."""
        corrupt = self._corrupt()
        for group in {*corrupt, *self._cases}:
            self._mark(group, is_corrupt=group in corrupt)
        for group, (space, reason) in corrupt.items():
            replica = self._replicas.kept(group)
            if replica is not None:
                case = await self._case(replica, space, reason)
                await self._next_step(replica, case)
        now_s = time.monotonic()
        for group, case in list(self._cases.items()):
            if group in corrupt or self._host.is_corrupt(group):
                continue
            if case.ended_s is None:
                case.ended_s = now_s
                self.renewed += 1
                self._log.info("replica repaired", shard=case.shard_id)
            elif now_s - case.ended_s > NOTICE_KEPT_S:
                del self._cases[group]

    def _mark(self, group: int, *, is_corrupt: bool) -> None:
        replica = self._replicas.kept(group)
        if replica is not None and replica.is_corrupt != is_corrupt:
            replica.is_corrupt = is_corrupt
            self._replicas.gate_changed(replica)

    def _corrupt(self) -> Mapping[int, tuple[str, str]]:
        """The corrupt spaces and their errors, by group. A space that was replaced since is left out; an old view of it
        may still have been read."""
        spaces = set(self._engine.spaces())
        corrupt = {}
        for space, reason in list(self._engine.corrupt_spaces.items()):
            group = group_of_space(space)
            if space not in spaces:
                self._engine.corrupt_spaces.pop(space, None)
            elif group is not None:
                corrupt[group] = (space, reason)
        return corrupt

    async def _case(self, replica: Replica, space: str, reason: str) -> _CorruptReplica:
        """The case of a corrupt replica. Records are written in a thread, because a failing disk may take long."""
        case = self._cases.get(replica.group)
        if case is None or case.ended_s is not None:
            case = self._cases[replica.group] = _CorruptReplica(replica.shard_id, reason)
            self.found += 1
            await asyncio.to_thread(self._engine.note_corruption, reason)
            self._log.error("rows of a replica cannot be read", shard=replica.shard_id, reason=reason)
            known = with_corruption(self._known, Corruption(space, replica.shard_id, SYSTEM_CLOCK.wall_ms()))
            if known != self._known:
                self._known = known
                await asyncio.to_thread(_record_corruption, self._folder, known)
        return case

    async def _next_step(self, replica: Replica, case: _CorruptReplica) -> None:
        role = self._host.role(replica.group)
        if role is None:
            case.waits_for = "its shard has no leader"
        elif role.is_leader and not self._is_time(case):
            return
        elif role.is_leader:
            members = self._members(replica)
            others = await self._others(replica, members)
            corrupt = {member for member, answer in others.items() if _reports_corruption(answer)}
            view = await self._duties.leader_view(replica)
            # From the map, because a replica that could not be opened does not know its members.
            candidates = Members(tuple(member for member in members if member not in corrupt))
            voter = next_leader(replace(view, members=candidates)) if view is not None else 0
            case.is_alone = len(members) == 1
            case.waits_for = "" if voter else "no other replica can lead the shard"
            if voter:
                self._duties.transfer(replica, voter)
        elif is_failing(self._known, SYSTEM_CLOCK.wall_ms()):
            case.waits_for = "the disk is failing"
        elif not role.leader:
            case.waits_for = "its shard has no leader"
        elif self._is_time(case):
            case.is_alone = False
            waits_for = await self._obstacle(replica, role.leader)
            if self._replicas.kept(replica.group) is not replica:
                return  # it was removed meanwhile
            case.waits_for = waits_for
            if not waits_for:
                self._host.renew(replica.group)

    def _is_time(self, case: _CorruptReplica) -> bool:
        """Whether other nodes may be asked again. If so, they count as asked now."""
        now_s = time.monotonic()
        if now_s - case.asked_s < ASK_AGAIN_S:
            return False
        case.asked_s = now_s
        return True

    async def _obstacle(self, replica: Replica, leader: int) -> str:
        """Why the replica cannot be copied now, by the answers of the other voters; empty if it can. They have to
        commit without it, and the leader has to send all rows."""
        members = self._members(replica)
        others = await self._others(replica, members)
        if leader in others and _reports_corruption(others[leader]):
            return "the leader of its shard has unreadable rows, too"
        there = [
            member
            for member, answer in others.items()
            if answer.leader_replica == leader
            and (
                answer.copy == pb.SurveyResponse.NONE
                or (answer.copy == pb.SurveyResponse.WANTED and member > replica.replica)
            )
        ]
        return "" if others_suffice(len(members), len(there)) else "the other replicas have no quorum without it"

    def copy_of(self, group: int) -> pb.SurveyResponse.Copy.ValueType:
        """Whether a replica here is to get a copy: other nodes ask this before they copy theirs. NONE also for a
        corrupt replica on a failing disk."""
        if self._host.is_corrupt(group):
            return pb.SurveyResponse.UNDER_WAY
        is_wanted = self.is_corrupt(group) and not is_failing(self._known, SYSTEM_CLOCK.wall_ms())
        return pb.SurveyResponse.WANTED if is_wanted else pb.SurveyResponse.NONE

    def is_corrupt(self, group: int) -> bool:
        """Whether a replica here has unreadable rows, so that it should not lead its shard."""
        case = self._cases.get(group)
        return self._host.is_corrupt(group) or (case is not None and case.ended_s is None)

    def _members(self, replica: Replica) -> Mapping[int, str]:
        """The voters of its shard as the map has them, each with its node."""
        shard = self._model.view.shards.get(replica.group)
        return {} if shard is None else shard.members

    async def _others(self, replica: Replica, members: Mapping[int, str]) -> dict[int, pb.SurveyResponse]:
        """The answers of the other voters, by replica."""
        request = pb.SurveyRequest(shard_id=replica.shard_id)
        asked = {
            member: self._nodes.ask(self._model.address(node_id), lambda stub: stub.Survey, request, SURVEY_MS)
            for member, node_id in members.items()
            if member != replica.replica
        }
        answers = zip(asked, await asyncio.gather(*asked.values()), strict=True)
        return {member: answer for member, answer in answers if answer is not None and answer.replica_id == member}

    # --- notices for operators

    @property
    def open(self) -> int:
        return sum(case.ended_s is None for case in self._cases.values())

    def problem(self) -> str:
        """The notice about corrupt replicas; empty while there are none."""
        cases = list(self._cases.values())
        if not cases:
            return ""
        alone = [case for case in cases if case.is_alone and case.ended_s is None]
        if alone:
            return (
                f"rows of {_names(alone)} cannot be read, and no other replica has them: reads of these rows fail, "
                f"other reads work; restore the table from a backup, and check the disk ({_corrupt_file(alone[0])})"
            )
        waiting = [case for case in cases if case.ended_s is None]
        if not waiting:
            return (
                f"rows of {_names(cases)} could not be read, and were copied from another replica: nothing is lost; "
                f"check the disk ({_corrupt_file(cases[0])})"
            )
        why = next((case.waits_for for case in waiting if case.waits_for), "")
        then = f"will be copied from another replica when possible: {why}" if why else "are being copied again"
        return f"rows of {_names(waiting)} cannot be read, and {then}; check the disk ({_corrupt_file(waiting[0])})"

    def failing(self) -> str:
        """The notice about a disk with too much corruption; empty if all is well."""
        now_ms = SYSTEM_CLOCK.wall_ms()
        if not is_failing(self._known, now_ms):
            return ""
        times = len(recent(self._known, now_ms))
        return (
            f"the disk has corrupted replicas {times} times within a day: nothing more is copied to it; drain "
            "the node (`flotta drain NODE --remove`), replace the disk, and start it under another name"
        )


def _reports_corruption(answer: pb.SurveyResponse) -> bool:
    """Whether a replica has unreadable rows, or wants or gets a new copy."""
    return answer.damaged or answer.copy != pb.SurveyResponse.NONE


def _read_corruption(folder: Path) -> tuple[Corruption, ...]:
    """The recorded cases. An unreadable file counts as empty, because the records only serve to count corruption."""
    path = folder / CORRUPTION_FILE
    try:
        cases = json.loads(path.read_text())
        return tuple(Corruption(str(space), str(shard_id), int(time_ms)) for space, shard_id, time_ms in cases)
    except FileNotFoundError:
        return ()
    except (OSError, ValueError, TypeError) as error:
        get_logger("storage.damage").warning(
            "cannot read the record of earlier corruption", file=str(path), reason=str(error)
        )
        return ()


def _record_corruption(folder: Path, known: Sequence[Corruption]) -> None:
    """Record the cases if the disk allows it. The process knows it in any case."""
    path = folder / CORRUPTION_FILE
    part = path.with_suffix(".part")
    try:
        part.write_text(json.dumps(known))
        os.replace(part, path)
    except OSError as error:
        get_logger("storage.damage").warning("cannot record the corruption", file=str(path), reason=str(error))


def _corrupt_file(case: _CorruptReplica) -> str:
    """The corrupt file, as far as the error names it."""
    path = library_errors.table_file_path(case.reason)
    return f"corrupt file: {path}" if path else case.reason


def _names(cases: list[_CorruptReplica]) -> str:
    names = sorted(case.shard_id for case in cases)
    more = f" and {len(names) - SHOWN_MAX} more" if len(names) > SHOWN_MAX else ""
    return ", ".join(names[:SHOWN_MAX]) + more
