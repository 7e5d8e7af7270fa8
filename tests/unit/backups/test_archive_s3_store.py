"""The S3 store against a bucket that pages, fails for a while, and lacks or requires parts of the protocol."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from threading import Event
from typing import Any

import pytest
from flotta_backup.stores import s3_store
from flotta_backup.stores.places import S3Place
from flotta_backup.stores.s3_settings import S3Settings
from flotta_backup.stores.s3_store import S3Store
from flotta_backup.stores.store import StoreFailed
from pydantic import SecretStr

from tests.harness.backups.fake_s3 import FakeS3, Refusal, S3Request, fake_s3

SLOW_DOWN = (503, "SlowDown", "Reduce your request rate")


@pytest.fixture
def bucket() -> Iterator[FakeS3]:
    with fake_s3() as bucket:
        yield bucket


def store_of(bucket: FakeS3, **given: Any) -> S3Store:
    usual = {"s3_endpoint": bucket.url, "s3_access_key_id": "key", "s3_secret_access_key": SecretStr("secret")}
    return S3Store(S3Place("bucket", "a"), S3Settings(**{**usual, **given}))


def put(store: S3Store, name: str, content: bytes = b"x") -> None:
    with store.new(name) as file:
        file.write(content)
        file.finish()


@pytest.mark.parametrize("joined_before_page", range(1, 7))
def test_a_join_between_any_two_pages_hides_nothing(bucket: FakeS3, joined_before_page: int) -> None:
    parts = {f"changes-{n}-{n + 1}" for n in range(6)}
    bucket.files, bucket.page_size = {f"a/{name}": b"x" for name in parts}, 2

    def join(_: S3Request) -> None:
        if len(bucket.requests) == joined_before_page:
            bucket.files = {"a/changes-0-6": b"joined"}

    bucket.before = join
    names = [file.name for file in store_of(bucket).files()]
    assert "changes-0-6" in names or set(names) == parts
    assert names == sorted(set(names))


def test_create_takes_one_request_and_never_replaces_listed_files(bucket: FakeS3) -> None:
    store = store_of(bucket)
    put(store, "changes-1")
    assert [request.method for request in bucket.requests] == ["PUT"]
    store.files()
    with pytest.raises(FileExistsError):
        store.new("changes-1")
    store.remove(["changes-1"])
    put(store, "changes-1", b"again")
    assert b"".join(store.read("changes-1")) == b"again"


def test_files_are_deleted_singly_in_order_skipping_missing_ones(bucket: FakeS3) -> None:
    bucket.files = {"a/1": b"", "a/2": b"", "a/3": b""}
    store_of(bucket).remove(["3", "missing", "1"])
    assert [request.path for request in bucket.requests] == ["/bucket/a/3", "/bucket/a/missing", "/bucket/a/1"]
    assert list(bucket.files) == ["a/2"]


def test_retries_outlast_ten_seconds_and_then_end(bucket: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    refusals = timedelta(seconds=10) // s3_store.BACKOFF
    monkeypatch.setattr(s3_store, "BACKOFF", timedelta(milliseconds=1))
    store = store_of(bucket)
    bucket.before = lambda _: SLOW_DOWN if len(bucket.requests) % (refusals + 1) else None
    put(store, "changes-1", b"rows")
    assert b"".join(store.read("changes-1")) == b"rows"
    bucket.before = lambda _: SLOW_DOWN
    with pytest.raises(StoreFailed, match=r"refuses: Reduce your request rate \(SlowDown\)") as refusal:
        store.files()
    assert refusal.value.summary == "its S3 service refuses access (SlowDown)"


def test_an_upload_that_times_out_is_retried(bucket: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3_store, "BACKOFF", timedelta(milliseconds=1))
    monkeypatch.setattr(s3_store, "RETRIES", 30_000)  # a busy machine must not use up the time for retries
    retried = Event()

    def hang_once(_: S3Request) -> None:
        retried.wait(30) if len(bucket.requests) == 1 else retried.set()

    bucket.before = hang_once
    put(store_of(bucket, s3_timeout_ms=1_000), "changes-1")
    assert retried.is_set()


def test_checksums_are_sent_once_object_lock_requires_them(bucket: FakeS3) -> None:
    def locked(request: S3Request) -> Refusal | None:
        message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock"
        return None if "x-amz-checksum-sha256" in request.headers else (400, "InvalidRequest", message)

    store = store_of(bucket)
    bucket.before = locked
    with pytest.raises(StoreFailed, match="Object Lock"):
        put(store, "changes-1")
    put(store, "changes-2")
    assert list(bucket.files) == ["a/changes-2"]


def test_amazon_gets_checksums_from_the_start() -> None:
    """No request is sent."""
    config = S3Store(S3Place("bucket", "a"), S3Settings(s3_region="eu-central-1"))._s3.config
    assert config["checksum_algorithm"] == "SHA256"
    assert "https://s3.eu-central-1.amazonaws.com" in config.values()


def test_variables_for_other_programs_do_not_redirect_requests(bucket: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    with fake_s3() as other:
        for name in ("ENDPOINT", "ENDPOINT_URL", "ENDPOINT_URL_S3"):
            monkeypatch.setenv(f"AWS_{name}", other.url)
        for name in ("VIRTUAL_HOSTED_STYLE_REQUEST", "SKIP_SIGNATURE", "S3_EXPRESS"):
            monkeypatch.setenv(f"AWS_{name}", "true")
        put(store_of(bucket), "changes-1")
    (request,) = bucket.requests
    assert (request.path, "authorization" in request.headers, other.requests) == ("/bucket/a/changes-1", True, [])


def test_rotated_key_is_used_even_during_an_upload(
    bucket: FakeS3, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3_store, "PART_BYTES", 4)
    files = {f"s3_{name}_file": tmp_path / name for name in ("access_key_id", "secret_access_key", "session_token")}

    def rotate(generation: str) -> None:
        for path in files.values():
            path.write_text(f"{generation}-{path.name}\n")

    rotate("old")
    store = store_of(bucket, s3_access_key_id=None, s3_secret_access_key=None, **files)
    bucket.before = lambda request: rotate("new") if "uploads" in request.query else None
    put(store, "full-1/a.rows", b"two parts")
    first, *_, last = (request.headers for request in bucket.requests)
    for headers, generation in ((first, "old"), (last, "new")):
        assert f"Credential={generation}-access_key_id/" in headers["authorization"]
        assert headers["x-amz-security-token"] == f"{generation}-session_token"
    files["s3_secret_access_key_file"].write_text("")
    for attempt in (store.files, lambda: put(store, "changes-1")):
        with pytest.raises(StoreFailed) as caught:
            attempt()
        assert caught.value.strerror == f"s3_secret_access_key_file {tmp_path}/secret_access_key is empty"
