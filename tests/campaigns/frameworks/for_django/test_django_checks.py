"""The examples of docs/how-to/frameworks/django-cache.md, and what Django's own tests do not cover:
test_django_checks.py URL. CI runs it too."""

import asyncio
import socket
import sys
import time
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest import mock

import comparison
import pages
import recorded_rows
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache import CacheKeyWarning, cache
from django.test import override_settings
from flotta import (
    Client,
    InvalidArgumentError,
    LockLostError,
    LockTimeoutError,
    OutcomeUnknownError,
    Table,
    UnavailableError,
)
from flotta.contrib import django as adapter
from flotta.contrib.django import Cache, SessionStore
from for_django.django_subjects import SETTINGS

URL = sys.argv.pop(1)
GUIDE = "how-to/frameworks/django-cache.md#use-flotta-for-djangos-cache-and-sessions"


class Checks(unittest.TestCase):
    def test_matches_django_under_races_and_outages(self) -> None:
        comparison.compare_all("django", URL, range(1))

    def test_reads_rows_of_earlier_releases(self) -> None:
        recorded_rows.check("django", URL)

    def test_the_examples_print_what_the_page_says(self) -> None:
        pages.run_examples(GUIDE, URL)

    def test_increments_are_atomic_and_keep_the_ttl(self) -> None:
        async def add_ten() -> None:
            await asyncio.gather(*(cache.aincr("count") for _ in range(10)))

        cache.set("count", 0, timeout=3600)
        with Client(URL) as client, ThreadPoolExecutor(4) as pool:
            before = client.table("cache").get(":1:count")
            list(pool.map(lambda _: cache.incr("count"), range(20)))
            asyncio.run(add_ten())
            after = client.table("cache").get(":1:count")
        self.assertEqual((after.value, after.expire_time_ms), (b"30", before.expire_time_ms))

    def test_numbers_that_the_cluster_cannot_add(self) -> None:
        for start, delta in [(2**63 - 1, 1), (2**70, 1), (1, 2**70), (1.5, 1), (1, 0.5), (True, 1)]:
            cache.set("number", start)
            self.assertIs(type(cache.get("number")), type(start))
            self.assertEqual([cache.incr("number", delta), cache.get("number")], [start + delta] * 2)
        self.assertRaises(ValueError, cache.incr, "missing", 0.5)

    def test_long_keys_do_not_collide(self) -> None:
        values = {"é" * 2000 + "a": 1, "é" * 2000 + "b": 2}
        with warnings.catch_warnings(action="ignore", category=CacheKeyWarning):
            cache.set_many(values)
            self.assertEqual(cache.get_many(values), values)

    def test_a_dropped_table_is_created_again_by_racing_callers(self) -> None:
        racing = Cache(f"{URL}/racing?timeout_ms=30000", {})
        racing.set("winner", "earlier")
        with Client(URL) as client, ThreadPoolExecutor(4) as pool:
            client.drop_table("racing")
            self.assertEqual(sum(pool.map(lambda number: racing.add("winner", number), range(4))), 1)

    def test_settings_in_the_forms_of_other_backends(self) -> None:
        listed = Cache([f"{URL}/cache?timeout_ms=30000"], {})
        listed.set("lasting", 1, timeout=sys.maxsize)
        assert listed.get("lasting") == 1

    def test_a_url_needs_a_path(self) -> None:
        with self.assertRaisesRegex(InvalidArgumentError, "must name a table") as caught:
            Cache(URL.replace("://", "://secret@"), {})
        self.assertNotIn("secret", str(caught.exception))

    def test_a_session_outlives_an_outage(self) -> None:
        with socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            location = f"flotta://secret@127.0.0.1:{refusing.getsockname()[1]}/sessions?timeout_ms=50"
            with override_settings(CACHES={"sessions": {**settings.CACHES["sessions"], "LOCATION": location}}):
                session = SessionStore("a" * 32)
                with self.assertRaises(UnavailableError) as caught:
                    session.load()
                self.assertEqual(session.session_key, "a" * 32)
                self.assertNotIn("secret", f"{caught.exception!r} {vars(session._cache)}")

    def test_save_does_not_undo_a_logout(self) -> None:
        class Cart:
            def __reduce__(self) -> tuple:  # runs in the middle of the save
                SessionStore(session.session_key).flush()
                return list, ()

        for save in (SessionStore.save, lambda session: asyncio.run(session.asave())):
            session = SessionStore()
            session.create()
            session["cart"] = Cart()
            self.assertRaises(UpdateError, save, session)
            self.assertFalse(session.exists(session.session_key))

    def test_ignored_outage_is_a_miss_except_for_sessions(self) -> None:
        refusing = self.enterContext(socket.socket())
        refusing.bind(("127.0.0.1", 0))
        location = f"flotta://127.0.0.1:{refusing.getsockname()[1]}/cache?timeout_ms=10"
        down = {**settings.CACHES["default"], "LOCATION": location, "OPTIONS": {"IGNORE_EXCEPTIONS": True}}
        with (
            override_settings(CACHES={"default": down}, SESSION_CACHE_ALIAS="default"),
            self.assertLogs(adapter.logger),
        ):
            for call in (SessionStore.load, SessionStore.flush, SessionStore.create):
                self.assertRaises(UnavailableError, call, SessionStore("a" * 32))
            self.assertEqual([cache.get("a", 1), cache.get_or_set("a", 2), cache.get_many("a")], [1, 2, {}])
            self.assertEqual([cache.add("a", 1), cache.touch("a"), cache.delete("a"), "a" in cache], [False] * 4)
            self.assertEqual([cache.set("a", 1), cache.incr("a"), cache.delete_many("a"), cache.clear()], [None] * 4)
            self.assertEqual(cache.set_many({"a": 1, "b": 2}), ["a", "b"])
            self.assertEqual([cache.ttl("a"), cache.keys("*"), cache.delete_pattern("*")], [0, [], 0])
            self.assertRaises(UnavailableError, cache.lock("a").acquire)

    def test_set_many_has_no_total_size_limit(self) -> None:
        values = {f"large-{number}": bytes(1_500_000 if number % 2 else 400_000) for number in range(20)}
        self.assertEqual(cache.set_many(values), [])
        self.assertTrue(all(key in cache for key in values))

    def test_option_that_separates_applications_is_refused(self) -> None:
        with self.assertRaisesRegex(InvalidArgumentError, "db in the cache's OPTIONS.* its own table"):
            Cache(f"{URL}/cache", {"OPTIONS": {"db": 2}})

    def test_ttl_expire_and_persist(self) -> None:
        self.assertEqual([cache.ttl("ttl"), cache.expire("ttl", 5), cache.persist("ttl")], [0, False, False])
        cache.set("ttl", "value", timeout=None)
        self.assertEqual([cache.ttl("ttl"), cache.persist("ttl")], [None, False])
        self.assertTrue(cache.expire("ttl", timedelta(hours=10)))
        self.assertEqual(round(cache.ttl("ttl") / 3600), 10)
        self.assertEqual([cache.persist("ttl"), cache.ttl("ttl"), cache.get("ttl")], [True, None, "value"])
        self.assertEqual([cache.expire("ttl", 0), cache.get("ttl")], [True, None])

    def test_patterns_match_only_own_keys(self) -> None:
        own = Cache(f"{URL}/cache", {"KEY_PREFIX": "[g]*"})
        other = Cache(f"{URL}/cache", {"KEY_PREFIX": "g"})
        own.set_many(dict.fromkeys(["a", "a*", "ab", "b{c}", "a" * 200], 1))
        own.set("a", 2, version=2)
        other.set("a", 3)
        expected = {"a": ["a"], "a?": ["a*", "ab"], r"a\*": ["a*"], "[^a]*": ["b{c}"], "?[a-c]": ["ab"], "[]": []}
        expected["*a" * 30 + "b"] = []
        self.assertEqual({pattern: own.keys(pattern) for pattern in expected}, expected)
        self.assertEqual([own.delete_pattern("*"), own.keys("*"), own.keys("*", version=2)], [5, [], ["a"]])
        self.assertEqual([other.get("a"), own.delete_pattern("*", prefix="g"), other.get("a")], [3, 1, None])

    def test_patterns_need_a_key_function_with_a_prefix(self) -> None:
        for function in (lambda key, *_: key, lambda key, *_: f"hashed:{hash(key)}"):
            custom = Cache(f"{URL}/cache", {"KEY_FUNCTION": function})
            self.assertRaisesRegex(InvalidArgumentError, "KEY_FUNCTION", custom.delete_pattern, "*")

    def test_patterns_match_the_whole_of_a_long_key(self) -> None:
        self.enterContext(warnings.catch_warnings(action="ignore", category=CacheKeyWarning))
        keys = {end: f"long:{'é' * 1000}:{end}" for end in ("set", "add", "many", "incr", "lock")}
        cache.set(keys["set"], b"\xff")
        cache.add(keys["add"], 1)
        cache.set_many({keys["many"]: 1, keys["incr"]: 1})
        self.assertEqual([cache.incr(keys["incr"]), cache.get(keys["set"])], [2, b"\xff"])
        with cache.lock(keys["lock"]):
            self.assertCountEqual(cache.keys("long:*"), keys.values())
            for pattern in ("long:*:set", "*:add", keys["many"], "long:*:inc?"):
                self.assertEqual(cache.delete_pattern(pattern), 1)
            self.assertEqual(cache.keys("long:*"), [keys["lock"]])

    def test_patterns_do_not_miss_long_keys_of_earlier_releases(self) -> None:
        with Client(URL, timeout_ms=30_000) as client:
            cache.get("creates-the-table")
            client.table("cache").put(adapter.fit_key(f":1:old:{'x' * 2000}:end"), b"1")
        self.assertRaisesRegex(InvalidArgumentError, "over 1024 bytes", cache.keys, "old:*:end")
        self.assertEqual(cache.delete_pattern("old:*:end"), 1)

    def test_lock_excludes_other_threads(self) -> None:
        lock = cache.lock("mutex", sleep=0.01)

        def add_one(_: int) -> None:
            with lock:
                cache.set("guarded", cache.get("guarded", 0) + 1)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(add_one, range(8)))
        self.assertEqual([cache.get("guarded"), lock.locked()], [8, False])

    def test_expired_lock_cannot_affect_its_successor(self) -> None:
        expired = cache.lock("lease", timeout=0.05)
        self.assertTrue(expired.acquire())
        with cache.lock("lease", timeout=3600, sleep=0.01) as successor:
            self.assertEqual([expired.owned(), successor.owned()], [False, True])
            self.assertRaises(LockLostError, expired.reacquire)
            self.assertRaises(LockLostError, expired.release)
            self.assertRaises(LockTimeoutError, cache.lock("lease", blocking_timeout=0.01).__enter__)
            successor.extend(7200)
            self.assertEqual(round(cache.ttl("lease") / 3600), 3)
            successor.reacquire()
            self.assertEqual(round(cache.ttl("lease") / 3600), 1)

    def test_failed_acquire_leaves_no_lock(self) -> None:
        put = Table.put
        for error in (OutcomeUnknownError, KeyboardInterrupt):

            def put_and_fail(*arguments, error=error, **options):
                put(*arguments, **options)
                raise error("no reply")

            with mock.patch.object(Table, "put", put_and_fail):
                self.assertRaises(error, cache.lock("unsure").acquire)
            self.assertFalse(cache.lock("unsure").locked())

    def test_lock_recovers_from_a_failed_release(self) -> None:
        lock = cache.lock("unreleased", blocking=False)
        self.assertTrue(lock.acquire())
        for recover, is_locked in ((lock.acquire, True), (lock.release, False)):
            with mock.patch.object(Table, "conditional", side_effect=UnavailableError("down")):
                self.assertRaises(UnavailableError, lock.release)
            self.assertIsNot(recover(), False)
            self.assertEqual(lock.locked(), is_locked)

    def test_extend_ignores_the_clock_of_the_client(self) -> None:
        with cache.lock("skewed", timeout=3600) as lock:
            with mock.patch.object(time, "time", return_value=time.time() + 86_400):
                lock.extend(3600)
                lock.extend(3600)
            self.assertEqual(round(cache.ttl("skewed") / 3600), 3)

    def test_unknown_option_warns(self) -> None:
        with self.assertWarnsRegex(UserWarning, "ignores PASSWORD in") as caught:
            Cache(f"{URL}/cache", {"OPTIONS": {"PASSWORD": "secret", "IGNORE_EXCEPTIONS": False}})
        self.assertNotIn("secret", str(caught.warning))


if __name__ == "__main__":
    adapter.TIMEOUT_MS = 30_000  # a busy machine must not fail the test
    documented: dict[str, object] = {}
    exec(pages.blocks(GUIDE, "python", URL), {}, documented)
    settings.configure(**SETTINGS, **documented)
    unittest.main()
