"""The named terms of a shard that is mirrored."""

from __future__ import annotations

from flotta_consensus.api import EntryKind, LogEntry, Members
from flotta_proto.flotta import storage_pb2 as pb
from flotta_proto.flotta.mirror_pb2 import TermLog
from flotta_proto.kvdb.gateway_pb2 import Status
from flotta_replica.registry import raise_revisions
from flotta_storage.core import keys, named_terms
from flotta_storage.core.named_terms import TERMS_MAX, decode_terms, name_payload, row_for_children, term_id_at
from flotta_storage.mirrors.term_requests import due_name_payload
from flotta_storage.split.split_commands import Child, Split, SplitKind, split_payload

from tests.unit.storage.handler_setup import Setup
from tests.unit.storage.mirror_shard import Shard


class Source(Setup):
    """The leader of a shard whose terms a mirror asks for."""

    def __init__(self) -> None:
        super().__init__()
        self.machine = self.groups.machine

    def elect(self) -> int:
        """Returns the first revision of the new term."""
        self.groups.term += 1
        index = self.machine.applied_index() + 1
        self.machine.apply_many([LogEntry(index, self.groups.term, EntryKind.EMPTY, b"")])
        return self.machine.revision(index)

    def is_due(self) -> bool:
        (replica,) = self.replicas
        return due_name_payload(replica, self.shards.groups) is not None

    def log(self) -> TermLog:
        (reply,) = self.run(pb.Operation(kind=pb.TERMS))
        assert (reply.code, self.budget.bytes) == (Status.OK, 0)
        return TermLog.FromString(reply.value)


class Log(Shard):
    """A shard whose entries the test chooses."""

    def __init__(self) -> None:
        super().__init__(begun=False)
        self.term = 1

    @property
    def row(self) -> bytes:
        return self.machine.kept_row(keys.NAMED_TERMS_KEY)

    @property
    def revision(self) -> int:
        return self.machine.revision(self.machine.applied_index())

    def do(self, payload: bytes, kind: EntryKind = EntryKind.NORMAL, **fields):
        entry = LogEntry(self.machine.applied_index() + 1, self.term, kind, payload, **fields)
        return self.machine.apply_many([entry])[0]

    def elect(self, term_id: int = 0) -> None:
        self.term += 1
        self.do(b"", EntryKind.EMPTY)
        if term_id:
            self.do(name_payload(term_id))

    def split(self) -> int:
        assert self.do(split_payload(0, Split(2, 1, (1,), (Child("t1-1", 2, 1, 2),)))) is SplitKind.SPLIT
        return self.revision


def ends(row: bytes) -> dict[int, int]:
    return {term.term_id: term.last_revision for term in decode_terms(row)}


def test_first_request_names_the_term_without_counting_as_a_write() -> None:
    source = Source()
    source.elect()
    assert not source.is_due()
    log = source.log()
    assert log.current_id and [term.term_id for term in log.named] == [log.current_id] == [source.log().current_id]
    assert (len(source.groups.proposals), source.machine.group_time_ms()) == (1, 0)


def test_term_ends_where_the_next_one_begins_even_if_that_gets_no_name() -> None:
    source = Source()
    source.elect()
    first_id = source.log().current_id
    unnamed = source.elect()
    source.groups.propose_many_with(100, [raise_revisions(1_000)], lambda _: None, 1_000)
    source.elect()
    assert source.is_due()
    first, second = source.log().named
    assert (first.term_id, first.last_revision) == (first_id, unnamed - 1)
    assert term_id_at(source.machine.kept_row(keys.NAMED_TERMS_KEY), unnamed) == second.term_id != first_id
    assert not source.is_due()


def test_first_name_covers_no_earlier_revision() -> None:
    """A child of an earlier split would not have it."""
    shard = Log()
    shard.elect(5)
    assert (term_id_at(shard.row, shard.revision - 1), term_id_at(shard.row, shard.revision)) == (0, 5)


def test_term_keeps_its_first_name() -> None:
    shard = Log()
    shard.elect(5)
    shard.do(name_payload(7))
    assert list(ends(shard.row)) == [5]


def test_unsafe_recovery_ends_the_term_before_it_skips_revisions() -> None:
    shard = Log()
    shard.elect(5)
    last = shard.revision
    shard.term += 1
    shard.do(b"", EntryKind.CONF, members=Members((2,)))
    shard.do(raise_revisions(1 << 32))
    shard.elect()
    assert ends(shard.row) == {5: last}


def test_only_the_latest_terms_are_kept() -> None:
    shard = Log()
    for term_id in range(1, TERMS_MAX + 3):
        shard.elect(term_id)
    assert list(ends(shard.row)) == list(range(3, TERMS_MAX + 3))


def test_children_inherit_the_same_row_however_long_the_split_stays_open() -> None:
    shard = Log()
    shard.elect(1)
    shard.elect(2)
    revision = shard.split()
    inherited = row_for_children(shard.row, revision)
    assert ends(inherited)[2] == revision
    for term_id in range(3, 2 * TERMS_MAX):
        shard.elect(term_id)
        assert row_for_children(shard.row, revision) == inherited
    assert len(decode_terms(shard.row)) == TERMS_MAX + 2
    assert term_id_at(shard.row, shard.revision) == 2 * TERMS_MAX - 1


def test_merged_terms_prove_their_history_but_name_no_revision_of_the_target() -> None:
    target, source = Log(), Log()
    for term_id in (1, 2):
        source.elect(term_id)
    target.elect()
    target.elect(3)
    row = named_terms.with_merged(target.row, named_terms.ended_at(source.row, source.revision))
    assert ends(row).items() >= {1: source.revision - 2, 2: source.revision}.items()
    assert (term_id_at(row, target.revision - 1), named_terms.current_term_id(row)) == (0, 3)


def test_large_merge_keeps_the_newest_terms_of_every_shard(monkeypatch) -> None:
    monkeypatch.setattr(named_terms, "MERGED_TERMS_MAX", 6)
    row = None
    for first_id in (10, 20, 30):
        source = Log()
        for term_id in range(first_id, first_id + 5):
            source.elect(term_id)
        row = named_terms.with_merged(row, named_terms.ended_at(source.row, source.revision))
    assert ends(row).keys() == {13, 14, 23, 24, 33, 34}
