"""A table's methods that manage its secondary indexes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from flotta._async.handles import name_of_index
from flotta._async.observed_methods import observed, on_named_index
from flotta._async.sessions import AsyncKeyCalls
from flotta._core.arguments import callback, flag
from flotta._core.error_fields import in_steps
from flotta.errors import NoIndexError
from flotta.models import Duration, IndexField, IndexInfo, V

if TYPE_CHECKING:
    from flotta._async.indexes.indexes import AsyncIndex


class AsyncIndexCalls(AsyncKeyCalls[V]):
    """The calls for the indexes of a table."""

    def index(self, name: str | IndexInfo | AsyncIndex[Any]) -> AsyncIndex[V]:
        """Return a secondary index of the table, without checking that it exists."""
        from flotta._async.indexes.indexes import AsyncIndex  # most programs have none

        return AsyncIndex(self._calls, name_of_index(self._calls, name))

    @observed("create_index", on_named_index)
    async def create_index(
        self,
        name: str | IndexInfo | AsyncIndex[Any],
        fields: Sequence[str | IndexField],
        *,
        unique: bool = False,
        strict: bool | None = None,
        exist_ok: bool = False,
        wait: bool = True,
        on_progress: Callable[[IndexInfo], object] | None = None,
        timeout_ms: Duration | None = None,
    ) -> AsyncIndex[V]:
        """Create a secondary index over one to four fields of the table's JSON values. The table keeps serving.

        A field is a path such as `address.city`, or `$created`, `$updated` or `$tag`. If the table's type does not
        declare it, pass an `IndexField`.

        With `unique`, a write that repeats another row's values raises DuplicateError; nulls are exempt. The table must
        have one shard, or the index must begin with `$tag`.

        A new index is strict: the cluster refuses a row that does not fit it, from any client, and the build fails if
        one exists. Both raise InvalidArgumentError. With `strict=False`, such rows are accepted, and queries skip them.

        Raises AlreadyExistsError if the name is taken, unless `exist_ok` is set and the definition is the same. Then an
        index that is not strict takes the given `strict` in place. Without `strict`, it becomes strict if all rows fit
        it, unless it was declared with `strict=False`. With `wait`, the call ends with `AsyncIndex.wait`, which gets
        `on_progress` and `timeout_ms`.

        If a validator, an alias or a default factory can supply an indexed field, the call first scans the table, also
        with `exist_ok`. It raises InvalidArgumentError for a row that the class reads differently than it is stored:
        run `rewrite`. It also refuses to index a number or a time as text.

        Pass an `IndexField` with the stored type if a serializer stores another type. You also need one if a field such
        as `address.city` has one default when `address` is missing, and another when only `city` is.
        """
        index = self.index(name)
        attempts = self._calls.attempts(timeout_ms)
        if on_progress is not None:
            callback("on_progress", on_progress, "that takes an IndexInfo")
        await index._create(fields, unique, strict, flag("exist_ok", exist_ok), attempts)
        if wait:
            with in_steps():  # the index exists, and its build continues
                await index._finish_creation(on_progress, timeout_ms and attempts.left_s() * 1000)
        return index

    @observed("indexes")
    async def indexes(self, *, timeout_ms: Duration | None = None) -> list[IndexInfo]:
        """List the table's secondary indexes, ordered by name."""
        from flotta._async.indexes.indexes import list_indexes

        return await list_indexes(self._calls, timeout_ms)

    @observed("drop_index", on_named_index)
    async def drop_index(
        self, name: str | IndexInfo | AsyncIndex[Any], *, missing_ok: bool = False, timeout_ms: Duration | None = None
    ) -> None:
        """Drop an index, or cancel its build. Raises NoIndexError if it does not exist, unless `missing_ok` is set."""
        try:
            await self.index(name)._drop(self._calls.attempts(timeout_ms))
        except NoIndexError:
            if not missing_ok:
                raise
