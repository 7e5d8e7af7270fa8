"""One mirror, as this gateway sees it: its shards, and what to report about them."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

from flotta_cluster.text_format import name_some
from flotta_proto.flotta.mirror_pb2 import MirrorStatus, RejoinMirrorRequest

from flotta_gateway.core.mirror_failures import SourceDoubtful
from flotta_gateway.mirrors.replication.shard_copier import MirrorContext, ShardCopier
from flotta_gateway.mirrors.replication.shard_supervisor import MirrorShard
from flotta_gateway.mirrors.replication.source_checks import newest_change
from flotta_gateway.mirrors.replication.table_plan import LocalMirror, SourceTables
from flotta_gateway.mirrors.replication.table_proofs import TableProofs
from flotta_gateway.mirrors.replication.table_sources import ARMADA_CLUSTER_ID, SourceId
from flotta_gateway.mirrors.replication.table_trust import TableTrust

TEXT_CHARS_MAX: Final = 400  # of a problem, in which the source may say anything
PROBLEMS_MAX: Final = 5
NAME_CHARS_MAX: Final = 50


class Gone(NamedTuple):
    """When this gateway first found that the source does not list a mirror's table."""

    since_ms: int
    copy: int  # of the mirror then
    is_dropped: bool  # the source showed its drop


class TableMirror:
    """One mirror at this gateway: its shards, and its problems."""

    def __init__(self, parts: MirrorContext, mirror: LocalMirror) -> None:
        self.mirror = mirror
        self._clock = parts.clock
        self.proofs = TableProofs(parts, mirror)
        spawn = partial(parts.spawn, f"proof of mirror {mirror.table.table_id}")
        self.trust = TableTrust(mirror.of, self.proofs, spawn, self._fail_waiting_writes)
        self.shards = [MirrorShard(parts, mirror, pair, self.trust) for pair in self.proofs.pairs]
        self.is_followed = False  # this gateway copies it
        self.problem = ""  # of the whole table
        self.is_source_gone = False  # it was dropped, for example, so only an unsafe promotion can end
        self.gone: Gone | None = None
        self.rejoin: RejoinMirrorRequest | None = None  # if the gateway's source is another cluster by now
        self.file_bytes: int | None = None  # of the source, for the first copy; None: not asked yet
        self.promotion = ""  # how far it is
        self.awaits_split = False  # the source has split, and some shards still lack changes from before
        self._was_whole = False  # this copy was complete before the mirror split
        self.is_committed = False  # this gateway has ended the planned part of the promotion

    def is_same(self, mirror: LocalMirror) -> bool:
        """Whether the mirror still has the same shards and the same source."""
        return self.has_source_of(mirror) and mirror.num_shards == self.mirror.num_shards

    def has_source_of(self, mirror: LocalMirror) -> bool:
        known = self.mirror
        source = SourceId.of(mirror.of)
        if not known.of.source_uid and mirror.of.copy == known.of.copy:
            source = source._replace(uid=0)  # the mirror has only learnt it
        return source == SourceId.of(known.of) and mirror.of.first_copy == known.of.first_copy

    def take_over(self, earlier: TableMirror) -> None:
        """Replace the same mirror with other shards or another source. After a split within one copy, following and
        its reports continue without a gap."""
        self._was_whole = earlier.is_followed and earlier.is_whole and earlier.mirror.of.copy == self.mirror.of.copy
        earlier.close()
        earlier._fail_waiting_writes("the mirror has other shards or another source now")
        if self._was_whole:
            self.follow()

    def update(self, mirror: LocalMirror) -> None:
        """Take over what the map says now. If it names a new copy, that begins, provided that this gateway follows the
        mirror."""
        if mirror.of.copy != self.mirror.of.copy:
            self._was_whole = False
            for shard in self.shards:
                shard.begin_copy(mirror.of)
        self.mirror = self.proofs.mirror = mirror
        self.trust.update(mirror.of)

    def note_listing(self, there: SourceTables | None) -> None:
        """Take over what the source says about its tables now."""
        if there is not None and (source := there.source_of(self.mirror)) is not None:
            self.proofs.source_shards = source.num_shards

    def _fail_waiting_writes(self, reason: str) -> None:
        for shard in self.shards:
            shard.reached.give_up(reason)

    def fail(self, failure: Exception) -> None:
        """Record why a command or a promotion has failed."""
        self.problem = str(failure)
        self.is_source_gone |= isinstance(failure, SourceDoubtful)

    def clear_problem(self) -> None:
        self.problem = ""
        self.is_source_gone = False

    def follow(self) -> None:
        self.is_followed = True
        self.trust.watch()
        for shard in self.shards:
            shard.follow()

    def leave(self) -> None:
        self.is_followed = False
        for shard in self.shards:
            shard.leave()

    def close(self) -> None:
        self.is_followed = False
        self.trust.close()
        for shard in self.shards:
            shard.close()

    @property
    def is_whole(self) -> bool:
        """Whether this gateway knows that all rows of the present copy are here."""
        return all(shard.following is not None and shard.following.is_whole for shard in self.shards)

    @property
    def is_in_first_copy(self) -> bool:
        """False until this gateway has read the progress of a shard."""
        return any(copier.at.copy == 1 and not copier.is_whole for copier in self._following())

    @property
    def forgotten(self) -> str:
        """Why the source cannot return the next changes of a shard that is followed here; empty if it can."""
        return next((copier.forgotten for copier in self._following() if copier.forgotten), "")

    @property
    def only_unsafe(self) -> bool:
        """Whether a planned promotion would wait for ever."""
        return self.is_source_gone or self.trust.is_stopped

    @property
    def is_current(self) -> bool:
        """Whether every shard follows a source that has passed all checks."""
        return self.is_whole and all(copier.is_current for copier in self._following())

    @property
    def trouble(self) -> str:
        """Why the mirror, or a shard that is followed here, has stopped; empty if it has not. A transient problem
        is reported only once it has lasted. A problem that needs an operator's decision comes first."""
        problems = (self.problem, self.trust.problem, *(shard.problem for shard in self._following()))
        return next(filter(None, problems), "")[:TEXT_CHARS_MAX]

    def status(self, source: str, silent_ms: int = 0) -> MirrorStatus:
        """The status of this mirror, summed over the shards that this gateway follows.

        `source`: the addresses of its gateways. `silent_ms`: since one of them last answered.
        """
        following = self._following()
        has_times = self.mirror.of.cluster_id != ARMADA_CLUSTER_ID
        changed_ms = max(
            (shard.at.changed_ms for shard in following if has_times and newest_change(shard.at)), default=0
        )
        # A shard whose progress this gateway has not read yet is at copy 0.
        stays_whole = self._was_whole and all(shard.is_whole or not shard.at.copy for shard in following)
        return MirrorStatus(
            name=self.mirror.name,
            table_id=self.mirror.table.table_id,
            source=source,
            cluster_id=self.mirror.of.cluster_id,
            whole=self.is_whole or stays_whole,
            rows=sum(shard.rows for shard in following),
            lag_changes=sum(shard.lag_changes for shard in following),
            lag_ms=max(
                (max(shard.lag_ms, shard.inherited_lag_ms if has_times else 0) for shard in following), default=0
            ),
            file_bytes=self.file_bytes if self.file_bytes and self.mirror.of.copy == 1 else 0,
            problem=self.trouble,
            promotion=self.promotion,
            only_unsafe=self.only_unsafe,
            rejoin=self.rejoin,
            silent_ms=max([silent_ms, *(shard.silent_ms for shard in following)]) if self.rejoin is None else None,
            newest_change_age_ms=max(0, self._clock.wall_ms() - changed_ms) if changed_ms else 0,
        )

    def _following(self) -> list[ShardCopier]:
        return [shard.following for shard in self.shards if shard.following is not None]


def problems_in(troubles: Iterable[tuple[str, str]]) -> list[str]:
    """One sentence for each of the first problems, with the names of some tables that have it. `troubles`: names of
    tables, each with its problem or an empty text."""
    names: dict[str, list[str]] = {}
    for name, problem in troubles:
        if problem:
            short = name if len(name) <= NAME_CHARS_MAX else f"{name[:NAME_CHARS_MAX]}…"
            names.setdefault(problem[:TEXT_CHARS_MAX], []).append(short)
    problems = [f"mirror{'s' if len(some) > 1 else ''} {name_some(some)}: {problem}" for problem, some in names.items()]
    left = len(problems) - PROBLEMS_MAX
    return (
        [*problems[:PROBLEMS_MAX], f"mirrors have {left} other problems: see `flotta mirror`"] if left > 0 else problems
    )
