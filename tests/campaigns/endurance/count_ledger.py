"""The application's own record of a table's rows, against which the cluster's counts are checked. Pure.

A count must be exact, except for the keys that were being written while it ran: each may be in its old or new state.
"""

from collections import defaultdict
from contextlib import contextmanager


class CountLedger:
    """For one writer and one counter at a time. The value None stands for a missing row."""

    def __init__(self):
        self.exact_checks = 0
        self._possible = defaultdict(lambda: {None})  # the values that each key may have now
        self._replaced = defaultdict(set)  # the others that it may have had since the count began
        self._in_doubt = set()  # keys with a write that has not been acknowledged

    @contextmanager
    def writing(self, rows):
        """Around a write. If that raises, it may still be applied at any later time."""
        certain = rows.keys() - self._in_doubt
        self._in_doubt |= certain
        for key, value in rows.items():
            self._possible[key].add(value)
        yield
        self._in_doubt -= certain
        for key in certain:
            self._replaced[key] |= self._possible[key]
            self._possible[key] = {rows[key]}

    def begin_count(self):
        self._replaced.clear()

    def check(self, what, counted, matches):
        """`matches` takes a row's key and value, and returns whether the count covers it."""
        count_min = 0
        count_max = 0
        for key, possible in self._possible.items():
            values = possible.union(self._replaced.get(key, ()))
            covered = [value is not None and matches(key, value) for value in values]
            count_min += all(covered)
            count_max += any(covered)
        assert count_min <= counted <= count_max, f"{what}: counted {counted}, but expected {count_min} to {count_max}"
        self.exact_checks += count_min == count_max
