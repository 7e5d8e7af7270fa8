"""The adapters for Celery and limits, on one server. `make test-frameworks` runs the frameworks' own suites."""

from __future__ import annotations

import doctest
import hashlib
import pickle
import re
import subprocess
import sys
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from unittest import mock

import celery
import flotta
import limits
import pytest
from celery.app.task import Context
from flotta.contrib.celery import Scheduler
from flotta.contrib.django import Cache
from flotta.contrib.limits import Storage

from scripts.free_ports import free_address
from tests.campaigns.frameworks.pages import text_of
from tests.harness.cluster.dev_process import Dev, dev
from tests.harness.processes.framework_checks import assert_checks_pass
from tests.harness.waiting import wait_until

LONG = "k" * 2_000
PATIENT = "?timeout_ms=30000"
WITH_A_WORKER = """
import doctest, sys, tasks
from celery.contrib.testing.worker import start_worker
with start_worker(tasks.app, perform_ping_check=False):
    results = doctest.testfile("examples.txt", module_relative=False)
sys.exit(results.failed or not results.attempted)
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    with dev(tmp_path_factory.mktemp("contrib"), "--shards", "1") as run:
        run.announced()
        yield run


@pytest.fixture(scope="module")
def gateway(server: Dev) -> str:
    return server.endpoints()["gateway"]


def examples(address: str, language: str, gateway: str) -> str:
    blocks = re.findall(rf"^```{language}\n(.*?)^```", text_of(address), re.MULTILINE | re.DOTALL)
    return re.sub(r"localhost:7000(/\w+)?", rf"{gateway}\1{PATIENT}", "\n".join(blocks))


def application(url: str, **settings: object) -> celery.Celery:
    app = celery.Celery(broker="memory://", backend=url, set_as_current=False)
    app.conf.update(settings)
    return app


def test_celery_page_examples_work(gateway: str, tmp_path: Path) -> None:
    module = examples("how-to/frameworks/use-celery.md", "python", gateway)
    (tmp_path / "tasks.py").write_text(module)
    (tmp_path / "examples.txt").write_text(examples("how-to/frameworks/use-celery.md", "pycon", gateway))
    subprocess.run([sys.executable, "-c", WITH_A_WORKER], cwd=tmp_path, check=True, timeout=100)


@pytest.mark.parametrize("framework", ["celery", "kombu", "limits"])
def test_the_adapter_passes_its_checks(framework: str, gateway: str) -> None:
    assert_checks_pass(framework, f"flotta://{gateway}")


def test_a_result_wakes_its_waiter_without_polling(gateway: str) -> None:
    backend = application(f"flotta://{gateway}/celery{PATIENT}").backend
    with pytest.raises(celery.exceptions.TimeoutError):
        backend.wait_for(LONG, timeout=0)
    rounds = []

    def store_once_watched() -> None:
        rounds.append(None)
        if len(rounds) == 2:
            backend.mark_as_done(LONG, 7)

    assert backend.wait_for(LONG, interval=3_600, on_interval=store_once_watched)["result"] == 7
    backend.forget(LONG)
    assert backend.get_state(LONG) == "PENDING"


def test_a_chord_counts_a_redelivered_part_once_and_keeps_the_order(gateway: str) -> None:
    with flotta.Client(gateway, timeout_ms=30_000) as client:
        client.create_table("sharded", shards=2, tags=True)
        backend, group = application(f"flotta://{gateway}/sharded{PATIENT}").backend, str(uuid.uuid4())
        backend.set_chord_size(group, 3)
        with mock.patch.object(celery.canvas.Signature, "delay") as send_body:
            for index in (2, 2, 0, 2, 1, 1):
                request = Context(id=f"{LONG}{-index}", group=group, group_index=index, chord=celery.signature("body"))
                backend.on_chord_part_return(request, "SUCCESS", index)
        send_body.assert_called_once_with([0, 1, 2])
        assert all(entry.expire_time_ms for entry in client.table("sharded").scan())


def test_one_of_several_beats_sends_a_due_task(gateway: str) -> None:
    def beat(hours_later: float) -> Scheduler:
        app = application(f"flotta://{gateway}/beat{PATIENT}", beat_schedule={LONG: {"task": "t", "schedule": 3_600}})
        real_now = app.now
        app.now = lambda: real_now() + timedelta(hours=hours_later)
        return Scheduler(app)

    # Each round has new beats, as after a restart. Those of the first one also race to create the table.
    for hours_later, sends in ((0, 0), (0.6, 0), (1.2, 1), (1.3, 0), (9, 1)):
        beats = [beat(hours_later) for _ in range(3)]
        with mock.patch.object(Scheduler, "send_task") as send, ThreadPoolExecutor(3) as pool:
            list(pool.map(Scheduler.tick, beats))
        assert send.call_count == sends


def test_celery_knows_the_schemes_without_loading_the_client() -> None:
    program = """
import sys
from celery import Celery
from kombu.transport import TRANSPORT_ALIASES
assert {"flotta", "flottas"} <= set(TRANSPORT_ALIASES)
assert not {"flotta", "google.protobuf"} & set(sys.modules)
"""
    subprocess.run([sys.executable, "-W", "error", "-c", program], check=True, timeout=100)


def site(url: str, **settings: object) -> celery.Celery:
    return application(url, broker_url=url, **settings)


@pytest.mark.parametrize("first", ["cache", "limits"])
def test_a_table_that_another_adapter_created_holds_queues(gateway: str, first: str) -> None:
    url = f"flotta://{gateway}/first-{first}{PATIENT}"
    if first == "cache":
        Cache(url, {}).set("menu", "soup")
    else:
        Storage(url).incr("visits", 60)
    with site(url) as app, flotta.Client(gateway, timeout_ms=30_000) as client:
        app.send_task("index", ignore_result=True)
        assert client.queue("celery", table=f"first-{first}").stats().ready == 1


def test_a_table_without_tags_serves_the_cache_and_tells_celery_what_to_change(gateway: str) -> None:
    url = f"flotta://{gateway}/untagged{PATIENT}"
    with flotta.Client(gateway, timeout_ms=30_000) as client:
        client.create_table("untagged")
    assert Cache(url, {}).get_or_set("menu", "soup") == "soup"
    with site(url) as app, pytest.raises(flotta.InvalidArgumentError, match="path of Celery's broker URL"):
        app.send_task("index", ignore_result=True)


def test_clearing_one_adapter_spares_the_others(gateway: str) -> None:
    url = f"flotta://{gateway}/shared{PATIENT}"
    client = flotta.Client(gateway, timeout_ms=30_000)
    app = site(url, beat_schedule={"hourly": {"task": "t", "schedule": 3_600}})
    with client, app:
        client.create_table("shared", shards=2, tags=True)
        app.send_task("index", ignore_result=True)
        app.backend.set_chord_size("group", 3)
        Scheduler(app).tick()
        for prefix in ("", "site"):
            backend = application(url, result_backend_transport_options={"global_keyprefix": prefix}).backend
            backend.save_group("group", app.GroupResult("group", []))
            for number in range(3):
                backend.mark_as_done(f"task-{number}", number)
        storage = Storage(url)
        storage.incr("visits", 3_600)
        storage.acquire_entry("visits", 5, 3_600)
        table = client.table("shared")
        own_rows = ["order:7", "limits:7", "limits:user:7", ":1", "7:menu", "{site}:x:menu"]
        table.put_many(dict.fromkeys(own_rows, b"mine"))
        others = {row.key for row in table.scan()}
        settings = [
            {},
            {"KEY_PREFIX": "limits"},
            {"KEY_PREFIX": "{site}"},
            {"KEY_PREFIX": "release", "VERSION": "v1.2"},
            {"KEY_FUNCTION": lambda key, _, version: f"hashed/{version}/{hashlib.sha256(key.encode()).hexdigest()}"},
            {"KEY_FUNCTION": lambda key, *_: f"unversioned/{key}"},
        ]
        caches = [Cache(url, params) for params in settings]
        rows_of_caches = []
        for cache in caches:
            for version in (None, -1, 2, 20, 9):
                cache.set_many({"a": 1, "{x}y": 2}, version=version)
            rows_of_caches.append({row.key for row in table.scan()}.difference(others, *rows_of_caches))
        for cache in caches:
            cache.clear()
            del rows_of_caches[0]
            assert {row.key for row in table.scan()} == others.union(*rows_of_caches)
        caches[1].set("menu", "soup")
        assert storage.reset() == 2
        assert caches[1].get("menu") == "soup"
        assert all(table.get_many(own_rows))


@pytest.mark.parametrize(
    "key_function",
    [
        lambda key, *_: key,
        lambda key, _, version: f"{version}:{key}",
        lambda key, *_: f"site:{key}" if len(key) < 250 else hashlib.sha256(key.encode()).hexdigest(),
    ],
)
def test_clear_refuses_keys_without_a_prefix(gateway: str, key_function: object) -> None:
    cache = Cache(f"flotta://{gateway}/unprefixed{PATIENT}", {"KEY_FUNCTION": key_function})
    cache.set("menu", "soup")
    with pytest.raises(flotta.InvalidArgumentError, match="KEY_FUNCTION"):
        cache.clear()
    assert cache.get("menu") == "soup"


def test_rate_limits_refuse_a_key_prefix(gateway: str) -> None:
    with pytest.raises(flotta.InvalidArgumentError, match=r"key_prefix.* its own table"):
        Storage(f"flotta://{gateway}/limits", key_prefix="site")


def test_result_backend_refuses_a_token_that_reports_would_print(gateway: str) -> None:
    with pytest.raises(flotta.InvalidArgumentError, match=":TOKEN@") as refusal:
        application(f"flotta://s3cret@{gateway}/celery").backend.as_uri()
    assert "s3cret" not in str(refusal.value) + application(f"flotta://:s3cret@{gateway}/celery").bugreport()


def test_rate_limits_page_examples_work(gateway: str) -> None:
    test = doctest.DocTestParser().get_doctest(
        examples("how-to/frameworks/flask.md#rate-limit-requests-per-user", "pycon", gateway), {}, "page", "page", 0
    )
    assert test.examples
    assert doctest.DocTestRunner().run(test).failed == 0


@pytest.mark.parametrize("strategy", limits.strategies.STRATEGIES)
def test_concurrent_hits_get_exactly_the_limit(gateway: str, strategy: str) -> None:
    limiter = limits.strategies.STRATEGIES[strategy](Storage(f"flotta://{gateway}/limits{PATIENT}"))
    limit = limits.parse("5/year")
    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(lambda _: limiter.hit(limit, LONG), range(16))) == 5
    assert limiter.get_window_stats(limit, LONG).remaining == 0
    assert limiter.hit(limit, LONG + "other")
    limiter.clear(limit, LONG)
    assert limiter.get_window_stats(limit, LONG).remaining == 5


def test_cluster_outage_fails_calls_without_leaking_the_token(caplog: pytest.LogCaptureFixture) -> None:
    hosts = f"{free_address()},{free_address()}"
    storage = Storage(f"flotta://s3cret@{hosts}/limits", wrap_exceptions=True)
    with pytest.raises(limits.errors.StorageError) as failure:
        storage.incr("key", 1)
    assert isinstance(failure.value.storage_error, flotta.UnavailableError)
    app = application(f"flotta://:s3cret@{hosts}/celery?timeout_ms=50", beat_schedule={"a": {"schedule": 1}})
    scheduler = Scheduler(app)
    assert scheduler.tick() > 0
    assert pickle.loads(pickle.dumps(app.backend)).url == app.backend.url
    shown = [failure.value.storage_error, vars(storage), app.backend, app.backend.as_uri(), scheduler.info, caplog.text]
    assert "s3cret" not in repr(shown) + app.conf.humanize()


def test_a_credential_needs_only_its_existing_table(server: Dev, gateway: str) -> None:
    with flotta.Client(gateway, timeout_ms=30_000) as client:
        client.create_table("granted")
    token = server.cli("credential", "create", "worker").stdout.decode().strip()
    assert server.cli("credential", "grant", "worker", "write", "--table", "granted").returncode == 0
    assert server.cli("credential", "revoke", "anonymous", "--table", "granted").returncode == 0
    wait_until(
        lambda: not Storage(f"flotta://{gateway}/granted{PATIENT}").check(), "the gateway has the new permissions", 120
    )
    assert Storage(f"flotta://{token}@{gateway}/granted{PATIENT}").incr("key", 60) == 1
    backend = application(f"flotta://:{token}@{gateway}/granted{PATIENT}").backend
    backend.mark_as_done("task", 1)
    assert backend.get_result("task") == 1
