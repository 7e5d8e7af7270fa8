"""Bursts, outages and earlier rows, which the tests of `limits` lack: test_limits_checks.py URL. CI runs it too."""

import asyncio
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import comparison
import flotta
import recorded_rows
from flotta.contrib import limits as adapter
from flotta.contrib._moving_window import PAGE_HITS

URL = sys.argv.pop(1)


def spy(method):
    return mock.patch.object(flotta.Table, method, autospec=True, side_effect=getattr(flotta.Table, method))


class Checks(unittest.TestCase):
    def test_matches_memory_storage_under_races_and_outages(self):
        comparison.compare_all("limits", URL, range(1))

    def test_reads_rows_of_earlier_releases(self):
        recorded_rows.check("limits", URL)

    def test_refused_hits_do_not_queue_and_a_transaction_gets_the_long_timeout(self):
        storage = adapter.Storage(f"{URL}/limits?timeout_ms=9000")
        storage.clear("burst")
        limit = 2 * PAGE_HITS  # the last allowed hit stores a page
        with spy("transact") as transact, spy("conditional") as conditional:
            allowed = [storage.acquire_entry("burst", limit, 3600) for _ in range(limit + 2)]
        self.assertEqual(allowed, [True] * limit + [False] * 2)
        self.assertEqual([call.kwargs for call in transact.call_args_list], [{"timeout_ms": 10_000}])
        self.assertEqual(conditional.call_count, limit - 1)

    def test_concurrent_hits_are_exact_across_pages_and_shards(self):
        with flotta.Client(URL, timeout_ms=30_000) as client:
            client.create_table("spread", shards=2)
        url = f"{URL}/spread?timeout_ms=30000"
        storage = adapter.Storage(url)
        limit = 3 * PAGE_HITS + 5

        def hits(count):
            return sum(storage.acquire_entry("ann", limit, 3600) for _ in range(count))

        async def async_hits(count):
            other = adapter.AsyncStorage(url)
            return sum(await asyncio.gather(*(other.acquire_entry("ann", limit, 3600) for _ in range(count))))

        def allowed_at(now_s, attempts):
            with mock.patch.object(adapter, "time", mock.Mock(time=lambda: now_s)), ThreadPoolExecutor(3) as pool:
                shares = [pool.submit(hits, attempts // 3) for _ in range(2)]
                return asyncio.run(async_hits(attempts // 3)) + sum(share.result() for share in shares)

        start_s = time.time()
        self.assertEqual(allowed_at(start_s, 48), 48)
        self.assertEqual(allowed_at(start_s + 1800, 60), limit - 48)
        self.assertEqual(allowed_at(start_s + 3601, 60), 48)  # the boundary is in the middle of a page
        self.assertEqual(storage.reset(), 1)
        with flotta.Client(URL, timeout_ms=30_000) as client:
            self.assertEqual(client.table("spread").count(), 0)
            client.drop_table("spread")

    def test_reset_clears_its_range_in_one_step(self):
        with comparison.new_table(URL) as name, flotta.Client(URL) as client, spy("delete_range") as delete_range:
            client.table(name).put_many({"limits:count:a": "1", "limits:hits:b": "1", "limits:other": "1"})
            self.assertEqual(adapter.Storage(f"{URL}/{name}").reset(), 2)
            self.assertEqual([row.key for row in client.table(name).scan()], [b"limits:other"])
        self.assertIs(delete_range.call_args.kwargs["count"], False)

    def test_unknown_option_warns(self):
        for kind in (adapter.Storage, adapter.AsyncStorage):
            with self.assertWarnsRegex(UserWarning, "ignores socket_timeout in"):
                kind(f"{URL}/limits", socket_timeout=1)


if __name__ == "__main__":
    unittest.main()
