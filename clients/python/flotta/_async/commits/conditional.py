"""A builder for conditional commits: conditions and steps that one shard evaluates atomically, in one round trip."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Generic, Literal, Self, overload

from flotta_cluster.requests.omitted import OMITTED
from flotta_cluster.requests.range_rules import KeyRange
from flotta_cluster.requests.txn_checks import put_of
from flotta_proto.flotta import txn_pb2 as pb

from flotta._async.calls import AsyncCalls
from flotta._async.commits import value_conditions
from flotta._async.indexes.class_checks import check_class
from flotta._async.observed_methods import observed
from flotta._async.ranges.bound_checks import check_read_bounds, check_written_bounds
from flotta._async.ranges.range_counts import may_hold_queues
from flotta._async.scans import AsyncPager
from flotta._core import arguments
from flotta._core.entry_drafts import entry_in
from flotta._core.error_fields import as_partial
from flotta._core.expiry import touched_expiry
from flotta._core.key_ranges import checked_deletion, checked_limit, checked_range
from flotta._core.requests.attempts import Attempts
from flotta._core.requests.retries import nothing_written
from flotta._core.transactions.counters import add_step, has_bounds, plain_add
from flotta._core.transactions.queue_gaps import QueueGaps
from flotta.errors import BatchError, DecodeError, InvalidArgumentError, PayloadTooLargeError
from flotta.models import Data, Duration, Instant, Outcome, V

Relation = Literal["==", "!=", ">", "<"]
_RELATIONS = {"==": pb.Compare.EQUAL, "!=": pb.Compare.NOT_EQUAL, ">": pb.Compare.GREATER, "<": pb.Compare.LESS}
_Reader = Callable[[pb.StepResult], Any]


class AsyncConditional(Generic[V]):
    """A builder for a conditional commit, returned by `Table.conditional`. Each method adds a condition or a step and
    returns the builder. Each step adds one item to the outcome's `results`. All keys must be in the same shard."""

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls
        self._txn = pb.Txn()
        self._readers: dict[bool, list[_Reader]] = {True: [], False: []}  # by whether the conditions hold
        self._branch = True
        self._read_ranges: list[KeyRange] = []
        self._deleted_ranges: list[KeyRange] = []

    def if_exists(self, key: Data) -> Self:
        """The key must exist."""
        return self._require(key=arguments.one_key(key))

    def if_absent(self, key: Data) -> Self:
        """The key must not exist."""
        return self._require("!=", key=arguments.one_key(key))

    def if_empty(self, prefix: Data = OMITTED, *, start: Data = OMITTED, end: Data = OMITTED) -> Self:
        """No key that starts with `prefix` may exist in [start, end)."""
        return self._require("!=", **self._read_range(prefix, start, end))

    def if_version(self, key: Data, version: int, relation: Relation = "==") -> Self:
        """The key's version must compare to `version` as `relation` specifies. A missing key has version 0."""
        given = arguments.size("version", version)
        return self._require(relation, key=arguments.one_key(key), target=pb.Compare.VERSION, version=given)

    @overload
    def if_value(self, key: Data, value: V, relation: Relation = "==") -> Self: ...

    @overload
    def if_value(
        self: AsyncConditional[bytes], key: Data, value: Data, relation: Relation = "=="
    ) -> AsyncConditional[bytes]: ...

    def if_value(self, key: Data, value: V | Data, relation: Relation = "==") -> Self:
        """The key must exist, and its value must compare to `value` as `relation` specifies. JSON supports only `==`
        and `!=`, and is compared after decoding. `<` and `>` compare two decimal numbers, such as a counter and "10",
        as numbers. In a table of `str`, or with a codec, that applies only to keys that the commit increments. All
        other values are compared bytewise.

        The comparison of JSON ignores unknown fields, whether a default is stored or omitted, and the order of sets.

        Comparing numbers takes further round trips. So does JSON, unless the stored bytes are those of `value`. The
        client reads up to 5 MiB for that. If other clients keep changing the rows, it reserves them, or raises
        UnavailableError at the timeout.

        `if_version` always takes one round trip. It also notices changes to unknown fields.
        """
        if relation in ("<", ">") and (values := self._calls.values) is not None and not values.is_ordered:
            raise InvalidArgumentError(
                f"relation {relation} compares bytes, by which values of {values.name} do not sort"
            )
        data = self._calls.encode(key, value)
        return self._require(relation, key=arguments.one_key(key), target=pb.Compare.VALUE, value=data)

    def otherwise(self) -> Self:
        """Start the else branch: if any condition fails, the steps after this call run instead of those before it."""
        self._branch = False
        return self

    def get(self, key: Data) -> Self:
        """Result: the entry, or None. Each step sees the writes of earlier steps."""
        return self._add(self._first, get=pb.GetStep(key=arguments.one_key(key)))

    def scan(
        self,
        prefix: Data = OMITTED,
        *,
        start: Data = OMITTED,
        end: Data = OMITTED,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Self:
        """Result: a list of entries. If they exceed 1 MiB, it fails with PayloadTooLargeError; see `commit`."""
        limit = min(checked_limit(limit), arguments.UINT32_MAX)

        def read(result: pb.StepResult) -> Any:
            if result.more and not 0 < limit <= len(result.rows):
                return PayloadTooLargeError("the entries of a scan in a conditional commit exceed 1 MiB")
            return [entry_in(row, self._calls.values) for row in result.rows]

        is_reversed = bool(reverse) and arguments.flag("reverse", reverse)
        return self._add(read, get=pb.GetStep(**self._read_range(prefix, start, end), limit=limit, reverse=is_reversed))

    def count(self, prefix: Data = OMITTED, *, start: Data = OMITTED, end: Data = OMITTED) -> Self:
        """Result: the number of keys in the range, without the rows of queues."""
        return self._add(
            lambda result: result.count, get=pb.GetStep(**self._read_range(prefix, start, end), count_only=True)
        )

    @overload
    def put(
        self,
        key: Data,
        value: V,
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        previous: bool = False,
    ) -> Self: ...

    @overload
    def put(
        self: AsyncConditional[bytes],
        key: Data,
        value: Data,
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        previous: bool = False,
    ) -> AsyncConditional[bytes]: ...

    def put(
        self,
        key: Data,
        value: V | Data,
        *,
        ttl_ms: Duration | None = None,
        expire_at: Instant | None = None,
        keep_expiry: bool = False,
        persist: bool = False,
        previous: bool = False,
    ) -> Self:
        """Result: None; with `previous`, the entry that was replaced, or None."""
        data = self._calls.encode(key, value)
        expiry = self._calls.expiry(ttl_ms, expire_at, keep_expiry, persist)
        step = pb.Step()
        expiry.set_put(step, arguments.one_key(key), data).previous = bool(previous)
        return self._add_step(self._first, step)

    def delete(self, key: Data, *, previous: bool = False) -> Self:
        """Result: whether the key existed; with `previous`, its entry, or None."""
        step = pb.DeleteStep(key=arguments.one_key(key), previous=bool(previous))
        return self._add(self._first if previous else lambda result: bool(result.count), delete=step)

    def delete_range(
        self, prefix: Data = OMITTED, *, start: Data = OMITTED, end: Data = OMITTED, everything: bool = False
    ) -> Self:
        """Result: the number of deleted keys. The arguments are as in the table's `delete_range`."""
        keys = checked_deletion(prefix, start, end, everything=everything)
        self._deleted_ranges.append(keys)
        return self._add(lambda result: result.count, delete=pb.DeleteStep(**_range_fields(keys)))

    def increment(self, key: Data, by: int = 1, *, min: int | None = None, max: int | None = None) -> Self:
        """Result: the sum. A missing key counts as 0. The key keeps its TTL. If the sum is below `min` or above `max`,
        the commit raises BoundError and writes nothing.

        Unless the table's type is `bytes`, `str` or `int`, the client checks the sum against it. That takes further
        round trips, and is refused after `otherwise`."""
        if not self._branch and (values := self._calls.values) is not None and not values.holds_any_sum:
            raise InvalidArgumentError(
                f"an increment after otherwise() cannot be checked against {values.name}; use transact and t.increment"
            )
        add = add_step(arguments.one_key(key), by, min, max, self._calls.connections.omitted_expiry).bounded_add
        if has_bounds(add):
            return self._add(lambda result: result.number, bounded_add=add)
        return self._add(lambda result: result.number, add=plain_add(add).add)

    def touch(self, key: Data, *, ttl_ms: Duration | None = None, expire_at: Instant | None = None) -> Self:
        """Set the key's TTL or expiry time. Result: whether the key exists."""
        step = touched_expiry(ttl_ms, expire_at).touch_step(arguments.one_key(key))
        return self._add_step(lambda result: bool(result.count), step)

    def persist(self, key: Data) -> Self:
        """Remove the key's TTL. Result: whether the key exists."""
        return self._add(lambda result: bool(result.count), touch=pb.TouchStep(key=arguments.one_key(key)))

    @observed("conditional.commit")
    async def commit(self, *, return_errors: bool = False, timeout_ms: Duration | None = None) -> Outcome:
        """Check the conditions and run one branch, atomically and exactly once. If any step writes, the results are
        limited to 1 MiB.

        If a result cannot be decoded or is too large, the commit still takes effect, and raises BatchError, which has
        all results. With `return_errors`, the outcome has the error in that result's place instead."""
        arguments.flag("return_errors", return_errors)
        values = self._calls.values
        if values and any(put_of(step) is not None for step in (*self._txn.success, *self._txn.failure)):
            timeout_ms = await check_class(self._calls, timeout_ms)
        attempts = self._calls.attempts(timeout_ms)
        gaps = await self._check_ranges(attempts) if self._read_ranges or self._deleted_ranges else None
        txn = self._txn if gaps is None else gaps.txn()
        response = await value_conditions.commit(self._calls, values, txn, attempts)
        step_results = response.results if gaps is None else gaps.results(response)
        pairs = zip(self._readers[response.succeeded], step_results, strict=True)
        results = [_result(*pair) for pair in pairs]
        if not return_errors:
            _raise_for_errors(results, self._txn.success if response.succeeded else self._txn.failure)
        return Outcome(response.succeeded, results, response.version)

    def __repr__(self) -> str:
        counts = f"{len(self._txn.compares)} conditions, {len(self._txn.success) + len(self._txn.failure)} steps"
        return f"<{type(self).__name__} of {self._calls.table!r}: {counts}>"

    async def _check_ranges(self, attempts: Attempts) -> QueueGaps | None:
        """Refuse bounds of the wrong type. Returns None unless a range has to skip the rows of queues."""
        pager = AsyncPager(self._calls, attempts=attempts)
        gaps = QueueGaps(self._txn, is_typed=self._calls.values is not None)
        with nothing_written():
            for keys in self._read_ranges:
                await check_read_bounds(pager, keys)
            for keys in self._deleted_ranges:
                await check_written_bounds(pager, keys)
            return gaps if gaps.is_needed() and await may_hold_queues(pager) else None

    def _read_range(self, prefix: Data, start: Data, end: Data) -> dict[str, Any]:
        keys = checked_range(prefix, start, end)
        self._read_ranges.append(keys)
        return _range_fields(keys)

    def _require(self, relation: Relation = "==", **fields: Any) -> Self:
        if relation not in _RELATIONS:
            raise InvalidArgumentError(f"relation is {relation!r:.20}; it must be one of {', '.join(_RELATIONS)}")
        if self._readers[True] or not self._branch:
            raise InvalidArgumentError("conditions are checked before all steps, so they must come first")
        self._txn.compares.add(relation=_RELATIONS[relation], **fields)
        return self

    def _add(self, read: _Reader, **step: Any) -> Self:
        return self._add_step(read, pb.Step(**step))

    def _add_step(self, read: _Reader, step: pb.Step) -> Self:
        (self._txn.success if self._branch else self._txn.failure).append(step)
        self._readers[self._branch].append(read)
        return self

    def _first(self, result: pb.StepResult) -> Any:
        return entry_in(result.rows[0], self._calls.values) if result.rows else None


def _raise_for_errors(results: list[Any], steps: Sequence[pb.Step]) -> None:
    for position, result in enumerate(results):
        if isinstance(result, DecodeError | PayloadTooLargeError):
            error = BatchError(
                f"the commit was carried out, but results[{position}] is a {type(result).__name__}: {result}. "
                "To get errors as results, pass return_errors=True",
                results=results,
            )
            has_written = any(not step.HasField("get") for step in steps)
            raise (as_partial(error) if has_written else error) from result


def _result(read: _Reader, result: pb.StepResult) -> Any:
    try:
        return read(result)
    except DecodeError as error:
        return error


def _range_fields(keys: KeyRange) -> dict[str, Any]:
    low, high = keys.bounds()
    return {"key": low, "range_end": max(low, high) if high else high}
