"""The cachelib backend, alone and under Flask-Caching and Flask-Session: test_cachelib_checks.py URL. CI runs it."""

import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import comparison
import flask
import flask_caching
import flask_session
import pages
from flotta import Client, InvalidArgumentError, PreconditionFailedError
from flotta.contrib.cachelib import FlottaCache
from flotta.contrib.django import Cache

URL = sys.argv.pop(1)
GUIDE = "how-to/frameworks/flask.md#use-flotta-for-flasks-cache-and-sessions"
TABLE_URL = f"{URL}/app?timeout_ms=30000"
SETTINGS = {"CACHE_TYPE": "flotta.contrib.flask_caching.create_cache", "CACHE_FLOTTA_URL": TABLE_URL}


class Checks(unittest.TestCase):
    def test_matches_simple_cache_under_races_and_outages(self):
        comparison.compare_all("cachelib", URL, range(1))

    def test_examples_of_the_page(self):
        FlottaCache(TABLE_URL).get("creates the table")
        pages.run_examples(GUIDE, URL)

    def test_timeouts_become_ttls(self):
        cache = FlottaCache(TABLE_URL, default_timeout=3600, key_prefix="ttl")
        client = self.enterContext(Client(URL, timeout_ms=30_000))
        for timeout, seconds in [(None, 3600), (0, None), (-1, None), (timedelta(hours=2), 7200)]:
            cache.delete("add")
            cache.add("add", 1, timeout)
            cache.set("set", 1, timeout)
            cache.set_many({"many": 1}, timeout)
            rows = list(client.table("app").scan("cachelib/ttl:"))
            ttls = [(row.expire_time_ms - row.update_time_ms) / 1000 if row.expire_time_ms else None for row in rows]
            self.assertEqual(ttls, [seconds] * 3)

    def test_clear_spares_other_rows(self):
        caches = [FlottaCache(TABLE_URL, key_prefix=prefix) for prefix in ("a", "a:b", "")]
        for cache in caches:
            cache.set("key", 1)
        table = self.enterContext(Client(URL, timeout_ms=30_000)).table("app")
        table.put("limits:a", "1")
        caches[0].clear()
        self.assertEqual([cache.get("key") for cache in caches], [None, 1, 1])
        caches[2].clear()
        self.assertEqual([cache.get("key") for cache in caches], [None, 1, None])
        self.assertIsNotNone(table.get("limits:a"))

    def test_clearing_a_django_cache_spares_it(self):
        cache = FlottaCache(TABLE_URL)
        cache.set("spared", 1)
        Cache(TABLE_URL, {}).clear()
        self.assertEqual(cache.get("spared"), 1)

    def test_unusual_input(self):
        cache = FlottaCache(TABLE_URL)
        self.assertEqual([cache.get_many(), cache.set_many({}), cache.delete_many()], [[], [], []])
        values = {"é" * 2000 + "a": 1, "é" * 2000 + "b": "text"}
        cache.set_many(values, timeout=sys.maxsize)
        self.assertEqual(cache.get_dict(*values), values)
        self.assertRaises(PreconditionFailedError, cache.inc, "é" * 2000 + "b")
        self.assertRaises(InvalidArgumentError, cache.set, "key", 1, timeout=-5)

    def test_counters_start_from_a_stored_integer(self):
        cache = FlottaCache(TABLE_URL, default_timeout=timedelta(hours=1))
        cache.set_many({"count": 5, "flag": True})
        self.assertEqual(cache.inc("count"), 6)
        self.assertIs(cache.get("flag"), True)

    def test_flask_caching_honours_or_refuses_what_separates_caches(self):
        def new_cache(**settings):
            return flask_caching.Cache(flask.Flask(__name__), config=SETTINGS | settings)

        new_cache(CACHE_KEY_PREFIX="one").set("key", 1)
        self.assertEqual([new_cache(CACHE_KEY_PREFIX=prefix).get("key") for prefix in ("one", "two")], [1, None])
        refused = {"CACHE_FLOTTA_URL": "", "CACHE_REDIS_DB": 2, "CACHE_OPTIONS": {"db": 2}, "CACHE_ARGS": ["host"]}
        for name, value in refused.items():
            self.assertRaisesRegex(InvalidArgumentError, name, new_cache, **{name: value})

    def test_key_prefix_can_be_a_function(self):
        site = "first"
        cache = flask_caching.Cache(flask.Flask(__name__), config=SETTINGS | {"CACHE_KEY_PREFIX": lambda: site})
        cache.set("key", 1)
        site = "second"
        self.assertTrue(cache.add("key", 2))
        cache.clear()
        self.assertIsNone(cache.get("key"))
        self.assertEqual(FlottaCache(TABLE_URL, key_prefix="first").get("key"), 1)

    def test_flask_memoizes_and_keeps_sessions(self):
        app = flask.Flask(__name__)
        app.config.update(SETTINGS)
        app.config["SESSION_TYPE"] = "cachelib"
        app.config["SESSION_CACHELIB"] = FlottaCache(TABLE_URL, key_prefix="sessions")
        cache = flask_caching.Cache(app)
        flask_session.Session(app)
        numbers = iter(range(10))

        @cache.memoize()
        def compute():
            return next(numbers)

        @app.get("/")
        def visit():
            flask.session["visits"] = flask.session.get("visits", 0) + 1
            return [flask.session["visits"], compute()]

        browser = app.test_client()
        self.assertEqual([browser.get("/").json, browser.get("/").json], [[1, 0], [2, 0]])
        cache.clear()
        self.assertEqual(browser.get("/").json, [3, 1])
        cache.delete_memoized(compute)
        self.assertEqual(app.test_client().get("/").json, [1, 2])

    def test_slow_request_does_not_undo_a_concurrent_one(self):
        app = flask.Flask(__name__)
        app.config.update(SESSION_TYPE="cachelib", SESSION_CACHELIB=FlottaCache(TABLE_URL, key_prefix="races"))
        flask_session.Session(app)
        actions = {
            "login": lambda: flask.session.update(user="ann", theme="dark", notice="hello"),
            "read": lambda: None,
            "write": lambda: flask.session.update(cart=flask.session.pop("notice")),
            "clear": lambda: flask.session.clear(),
            "pop": lambda: flask.session.pop("user"),
            "regenerate": lambda: app.session_interface.regenerate(flask.session),
        }

        def send(path):
            return app.test_client(use_cookies=False).get(path, headers={"Cookie": f"session={session_id}"}).json

        @app.get("/<action>")
        def act(action):
            actions[action]()
            if other := flask.request.args.get("during"):
                with ThreadPoolExecutor(1) as pool:
                    pool.submit(send, f"/{other}").result()
            return {name: value for name, value in flask.session.items() if name != "_permanent"}

        for path, expected in {
            "/read?during=clear": {},
            "/write?during=clear": {},
            "/write?during=regenerate": {},
            "/read?during=pop": {"theme": "dark", "notice": "hello"},
            "/write?during=pop": {"theme": "dark", "cart": "hello"},
            "/pop?during=write": {"theme": "dark", "cart": "hello"},
        }.items():
            browser = app.test_client()
            browser.get("/login")
            session_id = browser.get_cookie("session").value
            self.assertEqual(browser.get(path).status_code, 200)
            self.assertEqual(send("/read"), expected, path)


if __name__ == "__main__":
    unittest.main()
