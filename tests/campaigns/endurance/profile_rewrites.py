"""Rewrites an indexed table again and again, while updates race for the rows that the rewrite has reached.

A rewrite sets only a row's generation, and an update only counts a login. So a row shows if one has undone the other.
"""

import asyncio
import time
from bisect import bisect_left
from collections import Counter, defaultdict
from dataclasses import dataclass, replace

PROFILES = "profiles"
KEYS = [b"profile/%03d" % number for number in range(500)]
ROWS_PER_S = 30
PAUSE_S = 0.1


@dataclass
class Profile:
    generation: int = 0
    logins: int = 0


def check_profiles(rows, generation, acknowledged, attempted):
    """`generation`: of the last complete rewrite. The others are by key; the last two count logins."""
    assert list(rows) == KEYS, "profiles are lost or added"
    for key, profile in rows.items():
        assert profile.generation >= generation, f"{key} lacks rewrite {generation}: {profile}"
        assert profile.logins >= acknowledged[key], f"{key} has lost some of {acknowledged[key]} logins: {profile}"
        assert profile.logins <= attempted[key], f"{key} has more than its {attempted[key]} logins: {profile}"


class ProfileRewrites:
    def __init__(self, client, calls, stop):
        self.conflicts = 0  # rows that changed after a rewrite had read them
        self._client = client
        self._table = client.table(PROFILES, Profile)
        self._calls = calls
        self._stop = stop
        self._next_key = KEYS[0]
        self._rewritten_s = {0: 0}  # wall times, by generation
        self._acknowledged_s = defaultdict(list)  # of logins, by key
        self._attempted = Counter()

    async def open(self):
        await self._client.create_table(PROFILES, shards=2)
        await self._table.create_index("by_generation", ["generation"])
        await self._table.put_many(dict.fromkeys(KEYS, Profile()))

    async def rewrite(self):
        generation = 0
        while not self._stop.is_set():
            generation += 1
            with self._calls.untimed("rewrites"):
                await self._rewrite_to(generation)
                await self.check(time.time())

    async def log_in(self):
        while not self._stop.is_set():
            key = KEYS[bisect_left(KEYS, self._next_key) % len(KEYS)]
            self._attempted[key] += 1
            with self._calls.attempt("updates under a rewrite"):
                await self._table.update(key, lambda profile: replace(profile, logins=profile.logins + 1))
                self._acknowledged_s[key].append(time.time())
            await asyncio.sleep(PAUSE_S)

    async def check(self, before_s, prefix=""):
        """The table with this prefix has all that was acknowledged before that time."""
        table = self._client.table(prefix + PROFILES, Profile)
        rows = {entry.key: entry.value async for entry in table.scan()}
        generation = max(number for number, time_s in self._rewritten_s.items() if time_s <= before_s)
        acknowledged = {key: bisect_left(self._acknowledged_s[key], before_s) for key in KEYS}
        check_profiles(rows, generation, acknowledged, self._attempted)
        indexed = await table.index("by_generation").count(start=generation)
        assert indexed == len(KEYS), f"the index has {indexed} rows of rewrite {generation}"

    async def _rewrite_to(self, generation):
        runs = 0

        def convert(profile):
            nonlocal runs
            runs += 1
            return replace(profile, generation=generation)

        def note_progress(progress):
            self._next_key = progress.next_key

        result = await self._table.rewrite(convert, rate=ROWS_PER_S, on_progress=note_progress)
        self._rewritten_s[generation] = time.time()
        self.conflicts += runs - len(KEYS)
        assert result.scanned == result.changed == len(KEYS), result
