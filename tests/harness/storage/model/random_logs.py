"""Random logs of a shard, with all commands of the applier in all their versions.

Entries are made from the model's present rows, so that most succeed. Each reason not to is rare.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any, TypeVar

from flotta_cluster.requests.row_digest import digest_of_rows
from flotta_cluster.requests.txn_checks import point_keys
from flotta_cluster.values import NUMBER_MAX
from flotta_consensus.api import Members
from flotta_native import RequestRules
from flotta_proto.flotta import cross_shard_pb2 as pb
from flotta_proto.flotta.take_entry_pb2 import MarkerMove, TakeEntry
from flotta_proto.flotta.txn_pb2 import Compare, PutUnlessStep, Step, Txn
from flotta_proto.kvdb.coordinator_pb2 import IndexField
from flotta_replica.codec import NAME_AT, wire_of
from flotta_storage.core import keys
from flotta_storage.core.dedup import SKEW_MS, WINDOW_MS
from flotta_storage.core.index_catalog import IndexCatalog, IndexPhase, IndexSpec, SecondRules, ShardIndex, entry_bounds
from flotta_storage.core.ledger import read_ledger, stored_part
from flotta_storage.core.resharding.open_splits import OpenSplit, encode_open_split
from flotta_storage.core.rows import encode_row, header_of
from flotta_storage.core.shard_state import ShardState, Stage, decode_state, encode_state, new_shard_state
from flotta_storage.core.timed_ids import PROMPT_MS
from flotta_storage.cross_shard.home_commands import decide_payloads, fence_payload
from flotta_storage.cross_shard.part_commands import finish_payload, prepare_payloads
from flotta_storage.deletion.expire_command import expire_payload
from flotta_storage.queues.take_command import take_payload

from tests.harness.storage.log_entries import txn_payload, write_payload
from tests.harness.storage.model.shard_pair import MEMBERS, ShardPair

T = TypeVar("T")

START_MS = 1_700_000_000_000
NAMES = [b"{%d}%d" % (number // 4, number) for number in range(20)]
NUMBERS = [b"-0", b"007", b"5", b"%d" % NUMBER_MAX, b"-" + b"9" * 19, b"", b"-", b"+1", b"1\n", b"0" * 20]
JUMPS_MS = [PROMPT_MS, SKEW_MS, WINDOW_MS // 3, WINDOW_MS - SKEW_MS, WINDOW_MS - 1, WINDOW_MS]
ID_AGES_MS = [PROMPT_MS, PROMPT_MS + 1, -SKEW_MS, -SKEW_MS - 1, WINDOW_MS - SKEW_MS - 1, WINDOW_MS - SKEW_MS]

BY_ROOM = IndexSpec(1, "by_room", False, (("room", IndexField.STR, b""),))
BY_GUEST = IndexSpec(2, "by_guest", False, (("guests", IndexField.STR, b""),), SecondRules(False, 0, True))
UNBUILT = BY_ROOM._replace(id=3, name="unbuilt")
DROPPED = BY_ROOM._replace(id=4, name="dropped")
POSITIONS = [(b"s:a#", b"s:a$"), (b"s:b#", b"s:b$"), (b"", b"s:c#"), (b"s:f#", b""), (b"s:a#", b"s:a#")]
INDEXES = {
    "none": [],
    "plain": [BY_ROOM, BY_GUEST],
    "unique": [BY_ROOM._replace(unique=True), BY_GUEST],
    "strict": [BY_ROOM._replace(rules=SecondRules(True, 0, True))],
}


class RandomLog:
    """A shard of a random kind, and its entries. `indexes`: a key of `INDEXES`."""

    def __init__(self, seed: int, indexes: str) -> None:
        self._rng = rng = Random(f"{seed} {indexes}")
        self._specs = INDEXES[indexes]
        self._now_ms = START_MS
        self._sent: list[bytes] = []
        count = rng.choice((1, 2))
        state = new_shard_state("s", rng.choice(("t1", "g1")), count - 1, count)
        stage = (Stage.SERVES, Stage.SOURCE, Stage.SERVES, Stage.TARGET)[seed % 4]
        state = replace(state, stage=stage, has_timed_ids=rng.random() < 0.7, has_indexes=bool(self._specs))
        self._keys = [key for key in NAMES if state.owns(key)]
        self.pair = ShardPair(self._first_rows(state))
        makers = [self._write, self._txn, self._take, self._prepare, self._decide, self._finish, self._upkeep]
        self._makers: list[Callable[[], bytes]] = makers
        self._weights: list[float] = [4, 4, 2, 2, 3, 4, 0.5]

    def _first_rows(self, state: ShardState) -> list[tuple[bytes, bytes]]:
        """Around a split or merge, a shard also stores rows that it does not own."""
        foreign = [key for key in NAMES if key not in self._keys][::3]
        rows = [(keys.data_key(key), encode_row(1, 1, 1, 0, b'{"room": "z"}')) for key in foreign]
        if self._specs:
            ready = [ShardIndex(spec, IndexPhase.READY) for spec in self._specs]
            catalog = IndexCatalog(1, [*ready, ShardIndex(UNBUILT)] if self._rng.random() < 0.5 else ready)
            rows += [(entry, b"") for entry in catalog.entries(rows)]
            rows.append((keys.INDEXES_KEY, catalog.encode()))
        if self._rng.random() < 0.2:
            rows.append((keys.SPLIT_KEY, encode_open_split(OpenSplit(2, 1, 1, (1,), ()))))
        return [*rows, (keys.SHARD_KEY, encode_state(state))]

    def add_batch(self) -> list[tuple[bytes, Any]]:
        """Returns the wire name and the model's result of each entry."""
        rng = self._rng
        if rng.random() < 0.02:
            self.pair.add(b"", Members((1, 2)) if self.pair.model.members() == MEMBERS else MEMBERS)  # a new epoch
        makers, weights = self._mostly(
            (self._makers, self._weights), ([self._write], [1.0]), ([self._txn], [1.0]), odds=3
        )
        added = []
        for make in rng.choices(makers, weights, k=rng.choice((1, 2, 4, 8, 20))):
            self._now_ms += self._mostly(rng.choice((-1, 0, 1, 2)), *JUMPS_MS, odds=60)
            payload = self._retry() if self._sent and rng.random() < 0.15 else make()
            self._sent.append(payload)
            added.append((wire_of(payload), self.pair.add(payload)))
        return added

    def _mostly(self, usual: T, *others: T, odds: int = 20) -> T:
        return usual if self._rng.randrange(odds) else self._rng.choice(others)

    def _retry(self) -> bytes:
        payload = self._rng.choice(self._sent[-20:])
        return payload[:1] + self._now_ms.to_bytes(8, "big") + payload[9:]

    def _key(self) -> bytes:
        return self._rng.choice(self._mostly(self._keys, NAMES, odds=50))

    def _range(self) -> dict[str, Any]:
        tag = self._key().partition(b"}")[0] + b"}"
        start, end = self._mostly((tag, tag + b"z"), (b"", b""), (tag, b""), (tag, tag), odds=4)
        return {"key": start, "range_end": end}

    def _value(self) -> bytes:
        rng = self._rng
        row = {"room": self._mostly(rng.choice("abcdefghijklmn"), 7, None), "guests": rng.sample("abc", 2)}
        return self._mostly(json.dumps(row).encode(), *NUMBERS, odds=20 if self._specs else 2)

    def _ttl_ms(self) -> int:
        return self._rng.choice((0, 0, 0, 1, 5, 50, WINDOW_MS))

    def _expire_at_ms(self) -> int:
        return self._now_ms + self._rng.choice((-1, 0, 1, 5, 50, WINDOW_MS))

    def _epoch(self) -> int:
        epoch = decode_state(self.pair.model.kept_row(keys.SHARD_KEY) or b"").epoch
        return self._mostly(epoch, 0, epoch - 1, epoch + 1)

    def _request_id(self) -> str:
        timed = f"flotta:{self._now_ms - self._mostly(0, *ID_AGES_MS, odds=5)}:{self._rng.randrange(50)}"
        return self._rng.choice(("", timed, timed, self._mostly(str(self._rng.randrange(9)), "flotta:", "flotta:1x:")))

    def _live(self, key: bytes) -> bytes | None:
        row = self.pair.model.view().get(keys.data_key(key))
        return None if row is None or header_of(row).expired(self._now_ms) else row

    def _live_key(self) -> bytes:
        live = [key for key in self._keys if self._live(key)]
        return self._mostly(self._rng.choice(live or self._keys), self._key())

    def _version(self, key: bytes) -> int:
        row = self._live(key)
        return (0 if row is None else header_of(row).version) + self._mostly(0, 1)

    def _write(self) -> bytes:
        rng = self._rng
        key = self._key()
        conditions = (self._mostly(0, self._version(key), 1, odds=5), rng.random() < 0.15)
        if rng.random() < 0.25:
            expiry = rng.choice(((self._expire_at_ms(), False), (0, True)))
            options = (0, *conditions, True, *expiry)
            request = (self._now_ms, self._epoch(), key, self._request_id(), self._value())
            return RequestRules.write_entry(*request, False, options, self._ttl_ms())
        is_delete = rng.random() < 0.25
        return write_payload(
            self._now_ms, key, self._value(), is_delete, self._epoch(), self._ttl_ms(), *conditions, self._request_id()
        )

    def _compare(self) -> Compare:
        """It nearly always holds."""
        if self._rng.random() < 0.8:
            key = self._key()
            return Compare(key=key, target=Compare.VERSION, version=self._version(key))
        bounds = self._range()
        inside = [key for key in sorted(self._keys) if bounds["key"] <= key < (bounds["range_end"] or b"~")]
        digest = digest_of_rows((key, self._version(key)) for key in inside if self._live(key))
        return Compare(target=Compare.ROWS, value=digest, **bounds)

    def _any_compare(self) -> Compare:
        rng = self._rng
        key = self._key()
        target = rng.choice((Compare.EXISTS, Compare.VALUE, Compare.VERSION))
        value = rng.choice((self._value(), (self._live(key) or b"")[33:]))
        subject: dict[str, Any] = self._mostly({"key": key}, self._range(), odds=3)
        relation: Any = rng.randrange(2 if target == Compare.EXISTS else 4)
        return Compare(target=target, relation=relation, value=value, version=self._version(key), **subject)

    def _steps(self, kinds: list[str]) -> list[Step]:
        rng = self._rng
        steps = []
        unless_key = self._key()
        for kind in rng.choices(kinds, k=rng.choice((0, 1, 1, 2, 2, 3, 6))):
            key = rng.choice((self._key(), self._key(), unless_key))
            put = {"key": key, "value": self._value(), "ttl_ms": self._ttl_ms()}
            flag = rng.random() < 0.5
            get: dict[str, Any] = {name: rng.random() < 0.3 for name in ("reverse", "keys_only", "count_only")}
            get |= {"limit": rng.randrange(3), "bytes_max": rng.choice((0, 0, 1, 90))}
            bounds = {"min": rng.choice((None, None, 0, -5)), "max": rng.choice((None, None, 0, 5))}
            fields: dict[str, Any] = {
                "put": put,
                "rewrite": put,
                "delete": {"key": key},
                "put_unless": {**put, "unless_key": unless_key},
                "restore": {**put, "create_time_ms": self._now_ms + rng.choice((-9, 9))},
                "add": {"key": key, "number": self._mostly(rng.randrange(-9, 9), NUMBER_MAX, -NUMBER_MAX - 1, odds=3)},
                "bounded_add": {"key": key, "number": rng.randrange(-9, 9), "ttl_ms": self._ttl_ms(), **bounds},
                "touch": {"key": key, "ttl_ms": self._ttl_ms()},
                "bounded_add until": {"key": key, "number": 1, "expire_at_ms": self._expire_at_ms()},
                "put_until": {"key": key, "value": self._value(), "expire_at_ms": self._expire_at_ms()},
                "put_until previous": {"key": key, "expire_at_ms": self._expire_at_ms(), "previous": True},
                "touch_until": {"key": key, "expire_at_ms": self._expire_at_ms()},
                "get": {"key": key, **get},
                "get range": {**self._range(), **get},
                "delete range": {**self._range(), "previous": flag},
                "put previous": {**put, "previous": True},
                "rewrite previous": {**put, "previous": True},
                "delete previous": {"key": key, "previous": True},
            }
            steps.append(Step(**{kind.split()[0]: fields[kind]}))
        if any(step.HasField("put_unless") for step in steps):
            steps.append(Step(put_unless=PutUnlessStep(key=unless_key, value=self._value(), unless_key=unless_key)))
        return steps

    def _txn(self) -> bytes:
        rng = self._rng
        version = rng.choice((1, 2, 3))
        kinds = ["put", "put", "put", "delete", "add", "touch", "get", "put previous", "delete previous"]
        kinds += self._mostly([], ["get range", "get range", "delete range"] * 2, odds=3)
        kinds += [[], ["rewrite", "rewrite previous", "put_unless"], ["restore", "bounded_add"] * 2][version - 1]
        kinds += ["put_until", "put_until previous", "touch_until", "bounded_add until"] * (version == 3)
        compares = [rng.choice((self._compare, self._any_compare))() for _ in range(rng.choice((0, 0, 1, 2)))]
        failure = self._steps(kinds) if compares else []
        txn = Txn(compares=compares, success=self._steps(kinds), failure=failure, answer=self._mostly(b"", b"answer"))
        key = next(point_keys(txn), self._key())
        payload = txn_payload(self._now_ms, self._epoch(), key, self._request_id(), txn.SerializeToString(), version)
        flags_at = NAME_AT + len(wire_of(payload))
        return payload[:flags_at] + self._mostly(b"\0", b"\1", odds=8) + payload[flags_at + 1 :]  # 1: a logged call

    def _move(self) -> MarkerMove:
        rng = self._rng
        source = self._live_key()
        move = MarkerMove(source=source, version=self._mostly(self._version(source), 0), target=self._key())
        move.marker = self._value()
        move.job_id = b"job"
        for field in ("must_be_absent", "dedup_to_free", "pointer"):
            if rng.random() < 0.25:
                setattr(move, field, self._key())
        if move.dedup_to_free and (row := self._live(move.dedup_to_free)):
            move.job_id = self._mostly(row[33:], b"other", odds=4)
        move.sets_pointer = rng.random() < 0.5
        return move

    def _take(self) -> bytes:
        rng = self._rng
        entry = TakeEntry(prefix=self._key(), upkeep=[self._move() for _ in range(rng.choice((0, 0, 1)))])
        for _ in range(rng.choice((1, 1, 2))):
            moves = [self._move() for _ in range(rng.randrange(1, 4))]
            entry.grants.add(lease=self._live_key(), request_id=self._request_id().encode(), moves=moves)
        return take_payload(self._now_ms, entry)

    def _query(self) -> pb.IndexCompare:
        spec = self._mostly(self._rng.choice(self._specs), UNBUILT, DROPPED)
        start, end = self._rng.choice(POSITIONS)
        low, high = entry_bounds(spec.id, start, end)
        found = []
        for key in sorted(self._keys):
            entries = spec.entries([(keys.data_key(key), self._live(key))])
            found += [(key, self._version(key)) for entry in entries if low <= entry < high]
        return pb.IndexCompare(index_id=spec.id, start=start, end=end, digest=digest_of_rows(found))

    def _part(self, version: int) -> dict[str, Any]:
        """The fields that a prepare and a decide have in common."""
        rng = self._rng
        fence = read_ledger(self.pair.model.view()).fence
        attempt = {"id": rng.randbytes(16), "home_group": 5, "fence": self._mostly(fence, 0, fence + 1)}
        kinds = (
            ["put", "put", "delete"] + ["rewrite", "put_unless"] * (version >= 4) + ["bounded_add"] * 3 * (version == 5)
        )
        kinds += ["put_until"] * (version == 5)
        txn = Txn(compares=[self._compare() for _ in range(rng.randrange(3))], success=self._steps(kinds)[-3:])
        queries = [self._query() for _ in range(rng.randrange(3))] if version > 2 and self._specs else []
        return {"attempt": attempt, "epoch": self._epoch(), "txn": txn, "queries": queries}

    def _prepare(self) -> bytes:
        version = self._rng.randint(1, 5)
        return prepare_payloads[version](self._now_ms, pb.Prepare(group=7, **self._part(version)).SerializeToString())

    def _decide(self) -> bytes:
        rng = self._rng
        version = rng.randint(1, 5)
        flags: dict[str, Any] = self._mostly({}, {"has_conflict": True}, {"is_declined": True}, odds=10)
        if version == 5 and rng.random() < 0.3:
            flags |= {"has_conflict": True, "refusal": b"status"}
        decide = pb.Decide(
            key=rng.choice(self._keys[:2]),
            request_id=self._request_id().encode(),
            fingerprint=bytes([self._mostly(0, 1, odds=4)]) * 16,
            votes=rng.choice(([pb.Vote(shard_id="other", revision=9, has_rows=True)], [pb.Vote(revision=9)], [])),
            is_keyed=rng.random() < 0.4,
            answer=rng.choice((b"", b"answer")),
            **flags,
            **self._part(version),
        )
        return decide_payloads[version](self._now_ms, decide.SerializeToString())

    def _finish(self) -> bytes:
        view = self.pair.model.view()
        if not (parts := read_ledger(view).parts):
            return self._write()
        part = stored_part(view, self._rng.choice(parts).vote)
        part.vote.revision += self._mostly(0, 1)
        commit = pb.Decision(attempt=part.attempt, votes=[pb.Vote(group=3), part.vote])
        decision = self._mostly(commit, None, pb.Decision(), odds=4)
        finish = pb.Finish(attempt_id=part.attempt.id, decision=decision)
        return finish_payload(self._now_ms, finish.SerializeToString())

    def _upkeep(self) -> bytes:
        """An entry that Python applies."""
        if self._rng.random() < 0.3:
            attempt = pb.Attempt(id=bytes(16), fence=read_ledger(self.pair.model.view()).fence)
            return fence_payload(self._now_ms, pb.Fence(attempts=[attempt]).SerializeToString())
        return expire_payload(self._now_ms, self._rng.choice((1, 3, 100)), timed_ids=self._rng.random() < 0.1)
