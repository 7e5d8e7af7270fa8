"""The error of a call's later step does not deny what its earlier steps have done."""

from contextlib import suppress
from unittest import mock

import flotta
import pytest
from flotta import Effect, OutcomeUnknownError, UnavailableError
from flotta._sync.commits import batch_writer
from flotta._sync.locks import Locks
from flotta._sync.transactions.function_runs import FunctionRun
from flotta.primatomic_errors import Unavailable

from tests.harness.cluster.whole_cluster import running_in_thread


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with running_in_thread(tmp_path_factory.mktemp("cluster"), nodes=1, backup_dir=None) as (loop, cluster):
        loop.run(cluster.create(1, 1))
        with flotta.Client(f"127.0.0.1:{cluster.gateway.port}", timeout_ms=30_000) as client:
            yield client


def test_function_that_fails_after_its_own_commit_has_had_an_effect(client):
    def commit_and_read(t):
        t.put("k", b"committed")
        t.commit()
        client.table("missing").get("k")

    with pytest.raises(flotta.NoTableError) as caught:
        client.transact(commit_and_read)
    assert caught.value.effect is Effect.PARTIAL
    assert client.get("k").value == b"committed"


def test_later_error_does_not_hide_a_commit_in_doubt(client):
    def commit_and_read(t):
        t.get("k")
        t.put("k", b"perhaps")
        with suppress(OutcomeUnknownError):
            t.commit()
        client.table("missing").get("k")

    with (
        mock.patch.object(FunctionRun, "_send", side_effect=OutcomeUnknownError("no answer")),
        pytest.raises(flotta.NoTableError) as caught,
    ):
        client.transact(commit_and_read)
    assert caught.value.effect is Effect.UNKNOWN


def test_first_error_of_delete_many_does_not_hide_a_deletion_in_doubt(client):
    def fail(_calls, _method, request, *_, **__):
        is_first = request.txn.success[0].delete.key == b"0"
        raise UnavailableError("no leader") if is_first else OutcomeUnknownError("no answer")

    client.delete_many(["0"])  # with a known layout, the batches go together
    with mock.patch.object(batch_writer, "until_known", fail), pytest.raises(OutcomeUnknownError) as caught:
        client.delete_many(map(str, range(1_500)))
    assert caught.value.effect is Effect.UNKNOWN


def test_failed_release_of_a_lock_does_not_deny_its_block(client):
    failure = Unavailable("no leader")
    failure.__cause__ = UnavailableError("no leader")
    with (
        mock.patch.object(Locks, "_send_release", side_effect=failure),
        pytest.raises(UnavailableError) as caught,
        client.lock("report"),
    ):
        client.put("report", b"sent")
    assert caught.value.effect is Effect.PARTIAL
