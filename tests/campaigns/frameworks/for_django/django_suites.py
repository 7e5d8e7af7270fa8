"""Runs Django's test mixins against the adapter: django_suites.py URL DJANGO_TESTS REPORT [LEFT_OUT_TEST ...]."""

import json
import sys
import unittest
from pathlib import Path

import django
from django.conf import settings
from django.core.cache import caches
from django.test import SimpleTestCase, override_settings
from django.test.utils import setup_databases, setup_test_environment

url, tests, report, *left_out = sys.argv[1:]
sys.path.insert(0, tests)
BACKEND = {"BACKEND": "flotta.contrib.django.Cache", "LOCATION": f"{url}/cache?timeout_ms=10000"}
settings.configure(
    SECRET_KEY="for tests",
    USE_TZ=False,
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=["django.contrib.sessions", "cache", "sessions_tests"],
    CACHES={"default": BACKEND},
)
django.setup()
setup_test_environment()
setup_databases(verbosity=0, interactive=False)

from cache import tests as cache_tests  # noqa: E402  # these need the settings
from flotta.contrib.django import SessionStore  # noqa: E402
from sessions_tests import tests as session_tests  # noqa: E402


@override_settings(CACHES=cache_tests.caches_setting_for_tests(BACKEND))
class Cache(cache_tests.BaseCacheTests, django.test.TestCase):
    def tearDown(self) -> None:
        """Django's clears only the default cache, and expects that to flush the others."""
        for alias in settings.CACHES:
            caches[alias].clear()


class Sessions(session_tests.CacheSessionTests):
    backend = SessionStore


def counts_of(case: type[SimpleTestCase]) -> dict[str, int]:
    names = unittest.defaultTestLoader.getTestCaseNames(case)
    chosen = [case(name) for name in names if name not in left_out]
    result = unittest.TextTestRunner().run(unittest.TestSuite(chosen))
    for test, reason in result.skipped:
        print(f"skipped by Django: {test}: {reason}")
    failed, skipped = len(result.failures) + len(result.errors), len(result.skipped)
    passed = result.testsRun - failed - skipped
    return {"passed": passed, "failed": failed, "skipped": skipped, "left_out": len(names) - len(chosen)}


suites = {
    "BaseCacheTests": Cache,
    "CacheSessionTests, Django's engine": session_tests.CacheSessionTests,
    "CacheSessionTests, Flotta's engine": Sessions,
}
Path(report).write_text(json.dumps({name: counts_of(case) for name, case in suites.items()}))
