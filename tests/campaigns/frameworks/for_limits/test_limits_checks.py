"""Bursts, outages and earlier rows, which the tests of `limits` lack: test_limits_checks.py URL. CI runs it too."""

import sys
import unittest
from unittest import mock

import comparison
import flotta
import recorded_rows
from flotta.contrib import limits as adapter

URL = sys.argv.pop(1)


def spy(method):
    return mock.patch.object(flotta.Table, method, autospec=True, side_effect=getattr(flotta.Table, method))


class Checks(unittest.TestCase):
    def test_matches_memory_storage_under_races_and_outages(self):
        comparison.compare_all("limits", URL, range(1))

    def test_reads_rows_of_earlier_releases(self):
        recorded_rows.check("limits", URL)

    def test_only_allowed_hits_queue_and_they_get_the_long_timeout(self):
        storage = adapter.Storage(f"{URL}/limits?timeout_ms=9000")
        with spy("transact") as transact:
            self.assertEqual([storage.acquire_entry("burst", 1, 3600) for _ in range(3)], [True, False, False])
        self.assertEqual([call.kwargs for call in transact.call_args_list], [{"timeout_ms": 10_000}])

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
