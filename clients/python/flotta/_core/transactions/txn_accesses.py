"""What one run of a `transact` function has read and written. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from flotta_cluster.error_info import ErrorReason
from flotta_cluster.queue_rows import QUEUE_PREFIX
from flotta_cluster.requests.txn_checks import SCANNED_ROWS_MAX, STEPS_MAX, always_true_compare
from flotta_proto.flotta import txn_pb2 as pb

from flotta._core.expiry import NEVER, Expiry
from flotta._core.transactions.counters import expiry_of_new_row, sum_of
from flotta._core.transactions.txn_fields import describe
from flotta._core.transactions.txn_routing import step_key
from flotta.errors import InvalidArgumentError
from flotta.models import Entry

Place = tuple[str, bytes]
"""Table and key."""
TableQueries = Mapping[str, Sequence[pb.IndexRead]]
"""By the name of their table, which has at least one."""
_VERSION = pb.Compare.VERSION
_KEPT = Expiry(keeps=True)


class WrittenRow(NamedTuple):
    """A put, and its positions in one index."""

    step: pb.Step
    entry: Entry
    positions: Sequence[bytes]


@dataclass(slots=True)
class TableAccesses:
    """The reads and writes of one run of the function in one table."""

    read: dict[bytes, Entry | None] = field(default_factory=dict)
    ranges: list[pb.Compare] = field(default_factory=list)
    range_rows: dict[bytes, Entry] = field(default_factory=dict)  # stored rows that `ranges` or `queries` validate
    decoded: dict[object, dict[bytes, bytes]] = field(default_factory=dict)  # the rows that each codec has read
    written: dict[bytes, pb.Step] = field(default_factory=dict)
    adds: dict[bytes, list[pb.Step]] = field(default_factory=dict)  # to rows that it has not read; before `written`
    # Of the puts that a plain step cannot express. `written` has only plain ones, which the run's reads understand.
    expiries: dict[bytes, Expiry] = field(default_factory=dict)
    absent: dict[bytes, bool] = field(default_factory=dict)  # keys put with `if_absent`; False: after its own put
    guards: dict[bytes, pb.Compare] = field(default_factory=dict)  # conditions of writes to queues
    queries: list[pb.IndexRead] = field(default_factory=list)
    query_places: dict[tuple[int, bytes], int] = field(default_factory=dict)  # in `queries`, by index id and request
    written_rows: dict[int, dict[bytes, WrittenRow]] = field(default_factory=dict)  # by index id and key
    write_checks: list[Callable[[Iterable[pb.Step]], None]] = field(default_factory=list)  # raise before the commit
    has_queues: bool = False

    def write(self, key: bytes, step: pb.Step) -> None:
        self.written[key] = step
        self.expiries.pop(key, None)

    def put(self, key: bytes, value: bytes, expiry: Expiry) -> None:
        if not (expiry.at_ms or expiry.keeps):
            self.write(key, expiry.put_step(key, value))
        elif expiry.at_ms or (own := self.written.get(key)) is None:
            self.written[key] = NEVER.put_step(key, value)
            self.expiries[key] = expiry
        elif own.HasField("put"):  # that put has said when the row expires
            self.written[key] = Expiry(own.put.ttl_ms, is_default=own.put.default_ttl).put_step(key, value)
        else:
            self.put(key, value, expiry._replace(keeps=False))

    def rewrite(self, entry: Entry, value: bytes) -> None:
        """Replace the value of a row that this run has read or put, and keep its expiry."""
        may_expire = entry.expire_time_ms or entry.key in self.written
        self.put(entry.key, value, _KEPT if may_expire else NEVER)

    def add(self, table: str, step: pb.Step) -> None:
        """Take a `bounded_add`. Its shard computes the sum, unless this run knows the row."""
        add = step.bounded_add
        self.read_range_rows((add.key,))
        if add.key in self.read or add.key in self.written:
            self.apply_adds(table, add.key)
            entry = self.known_entry(add.key)
            self.write_sum(add, sum_of(table, add, None if entry is None else entry.value))
        else:
            self.adds.setdefault(add.key, []).append(step)

    def unread_counters(self) -> list[bytes]:
        """The keys whose values depend on `adds`."""
        return [key for key in self.adds if key not in self.written]

    def apply_adds(self, table: str, key: bytes) -> None:
        """Turn the adds to a row that has just been read into a put. If one is refused, they all stay."""
        if key not in self.adds or key in self.written:
            return
        entry = self.read[key]
        digits = None if entry is None else entry.value
        for step in self.adds[key]:
            number = sum_of(table, step.bounded_add, digits)
            digits = b"%d" % number
        self.write_sum(self.adds.pop(key)[0].bounded_add, number)

    def known_entry(self, key: bytes) -> Entry | None:
        """The row of a key that this run has written or read."""
        return written_entry(self.written[key]) if key in self.written else self.read[key]

    def write_sum(self, add: pb.BoundedAddStep, number: int) -> None:
        """Store the result of an add to a known row."""
        if (entry := self.known_entry(add.key)) is None:
            self.put(add.key, b"%d" % number, expiry_of_new_row(add))
        else:
            self.rewrite(entry, b"%d" % number)

    def has_writes(self) -> bool:
        return bool(self.written or self.adds)

    def has_reads(self) -> bool:
        return bool(self.read or self.ranges or self.queries)

    def has_only_read(self, key: bytes) -> bool:
        """Whether the commit validates the key's stored row, and the function still sees that row."""
        return (key in self.read or key in self.range_rows) and key not in self.written and key not in self.adds

    def keep_range_rows(self, entries: Iterable[Entry]) -> None:
        """Later reads of these keys need no request, and no compare of their own."""
        for entry in entries:
            self.range_rows.setdefault(entry.key, entry)

    def read_range_rows(self, keys: Iterable[bytes]) -> None:
        """Mark those of the keys as read that a scan or query has returned."""
        for key in keys:
            if key in self.range_rows:
                self.read.setdefault(key, self.range_rows[key])

    def indexed_writes(self) -> dict[bytes, pb.Step]:
        """A copy of the writes that a query can see. Queries never return the rows of queues."""
        if not self.has_queues:
            return dict(self.written)
        return {key: step for key, step in self.written.items() if not key.startswith(QUEUE_PREFIX)}

    def txn(self, *, write: bool) -> pb.Txn:
        txn = pb.Txn()
        steps = txn.success
        compares = txn.compares
        if write:
            for adds in self.adds.values():
                steps.extend(adds)
            for key, step in self.written.items():
                if key in self.expiries:
                    self.expiries[key].set_put(steps.add(), key, step.put.value)
                else:
                    steps.add().CopyFrom(step)
        for key, entry in self.read.items():
            if entry is not None and entry is self.range_rows.get(key):
                continue
            compare = compares.add()
            compare.key = key
            compare.target = _VERSION
            compare.version = entry.version if entry is not None else 0
        if write:
            for key in self.absent:
                if self.read.get(key, True) is not None:  # another task has put it during the commit
                    compares.add(key=key, target=_VERSION)
        if write and self.guards:
            compares.extend(self.guards.values())
        if self.ranges:
            compares.extend(self.ranges)
        return txn

    def compare_contended_row(self, txn: pb.Txn) -> None:
        """Begin with a compare of the first counter, or else of the first scanned row that was also written. Its shard
        then decides, and so takes no lock on the row that others most likely want too."""
        if self.adds:
            if txn.compares:
                txn.compares.insert(0, always_true_compare(next(iter(self.adds))))
            return
        for key in self.written:
            if (entry := self.read.get(key)) is not None and entry is self.range_rows.get(key):
                txn.compares.insert(0, pb.Compare(key=key, target=_VERSION, version=entry.version))
                return


class RunAccesses:
    """The reads and writes of one run of the function, in all tables."""

    closed_by = ""  # once this is set, the reads and writes no longer change
    was_bypassed = False  # this run or an earlier one has written without the transaction
    has_outside_reads = False  # a table's own handle has read a key again, which only a validation makes safe
    refusal = ""  # the message of the first call that was refused because it did not use the transaction
    has_priority = False  # it has a permit or a reservation, so other transactions may be waiting for it
    _gets_s = 0.0  # the part of `took_s` in which a get was open
    _resumed_s = 0.0  # when the last get or wait ended

    def __init__(self) -> None:
        self.tables: dict[str, TableAccesses] = {}
        self.scanned: list[pb.CrossShardRequest.Rows] = []
        self.took_s = 0.0  # without the commit, and without waits for a permit

    def note_wait(self, began_s: float, now_s: float) -> None:
        """A wait for a permit or a reservation has ended."""
        self.took_s -= self._uncounted_s(began_s, now_s)

    def note_get(self, began_s: float, now_s: float) -> None:
        self._gets_s += self._uncounted_s(began_s, now_s)

    def _uncounted_s(self, began_s: float, now_s: float) -> float:
        """Concurrent calls count once."""
        uncounted_s = now_s - max(began_s, self._resumed_s)
        self._resumed_s = now_s
        return uncounted_s

    def function_s(self) -> float:
        """The time of the run without its gets, which are slow in a burst."""
        return self.took_s - self._gets_s

    def table(self, name: str) -> TableAccesses:
        if name not in self.tables:
            self.tables[name] = TableAccesses()
        return self.tables[name]

    def add(self, name: str, txn: pb.Txn) -> None:
        """Include the writes and conditions of a queue's `txn`, in the table called `name`."""
        table = self.table(name)
        table.has_queues = True
        for compare in txn.compares[:]:
            table.guards[compare.key] = compare
        for step in txn.success[:]:
            table.written[step_key(step)] = step

    def remove(self, name: str, txn: pb.Txn) -> None:
        """Undo `add`."""
        for key in map(step_key, txn.success):
            self.tables[name].written.pop(key, None)
            self.tables[name].guards.pop(key, None)

    def txns(self, *, write: bool) -> dict[str, pb.Txn]:
        """The compares and steps of each table that has any, or a query."""
        txns = {}
        count = 0
        for name, table in self.tables.items():
            txn = table.txn(write=write)
            steps = len(txn.compares) + len(txn.success)
            count += steps
            if steps or table.queries:
                txns[name] = txn
        if count > STEPS_MAX:
            raise InvalidArgumentError(
                f"the function reads and writes {count} keys and ranges; the limit is {STEPS_MAX}",
                reason=ErrorReason.TOO_MANY_ITEMS,
            )
        for name, txn in txns.items():
            table = self.tables[name]
            if (table.adds or table.range_rows) and write and count + len(txns) < STEPS_MAX:
                table.compare_contended_row(txn)
        return txns

    def queries(self) -> list[pb.IndexRead]:
        return [query for table in self.tables.values() for query in table.queries]

    def queries_by_table(self) -> TableQueries:
        return {name: list(table.queries) for name, table in self.tables.items() if table.queries}

    def listed_rows(self) -> list[pb.CrossShardRequest.Rows]:
        """What a gateway needs to validate scans of several shards. Without it, it refuses only those."""
        return self.scanned if sum(len(rows.keys) for rows in self.scanned) <= SCANNED_ROWS_MAX else []

    def only_reads(self) -> bool:
        return not any(table.has_writes() for table in self.tables.values())

    def has_adds(self) -> bool:
        return any(table.adds for table in self.tables.values())

    def written_in(self, place: Place | None) -> dict[bytes, pb.Step]:
        """The writes to the table of `place`."""
        return self.tables[place[0]].written if place is not None and place[0] in self.tables else {}

    def has_read(self, place: Place) -> bool:
        return place[0] in self.tables and place[1] in self.tables[place[0]].read

    def updated_keys(self) -> list[Place]:
        """The keys that were both read and written."""
        return [(name, key) for name, table in self.tables.items() for key in table.written if key in table.read]

    def single_reads(self) -> set[Place]:
        """The keys that were read by name, and not found by a scan or query."""
        tables = self.tables.items()
        return {(name, key) for name, table in tables for key in table.read if key not in table.range_rows}

    def contended(self, before: RunAccesses, *, only_written: bool = True) -> list[Place]:
        """Keys that this run has read, and that probably caused its conflict. With several reads, that shows only by
        comparison with those of the run `before`."""
        is_one_read = sum(len(table.read) for table in self.tables.values()) == 1
        places = []
        for name, table in self.tables.items():
            earlier = before.tables[name].read if name in before.tables else {}
            for key, entry in table.read.items():
                if (key in table.written or not only_written) and (is_one_read or earlier.get(key, entry) != entry):
                    places.append((name, key))
        return places

    def describe_conflicts(self, before: RunAccesses, conflicts: int) -> str:
        places = [describe(*place) for place in self.contended(before, only_written=False)]
        places = places or [f"table {name}" for name, table in self.tables.items() if table.has_reads()]
        return f"others changed what was read, {conflicts} times in a row ({'; '.join(places[:3] or self.tables)})"


def without_keys(txns: Mapping[str, pb.Txn], places: Collection[Place]) -> dict[str, pb.Txn]:
    """The transactions without the version compares and the steps of these keys."""
    kept = {}
    for name, txn in txns.items():
        compares = [
            compare for compare in txn.compares if compare.target != _VERSION or (name, compare.key) not in places
        ]
        steps = [step for step in txn.success if (name, step_key(step)) not in places]
        kept[name] = pb.Txn(compares=compares, success=steps)
    return kept


def step_count(txns: dict[str, pb.Txn]) -> int:
    return sum(len(txn.compares) + len(txn.success) for txn in txns.values())


def written_entry(step: pb.Step) -> Entry | None:
    return Entry(step.put.key, step.put.value, 0, 0, 0, 0) if step.HasField("put") else None
