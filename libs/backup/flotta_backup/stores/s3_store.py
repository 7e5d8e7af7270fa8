"""An archive in a bucket of an S3 store. Nothing is written to local disk.

A large file is uploaded in parts, and appears with the last one. If the connection breaks, its parts may stay in the
store, where listings do not show them; a bucket lifecycle rule can delete them.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from html import unescape
from threading import Thread
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

import obstore
from flotta_runtime.library_errors import S3Error, parse_s3_error, system_error_note
from obstore import store as stores
from obstore.exceptions import BaseError

from flotta_backup.format.folder_modes import NewFile
from flotta_backup.stores.places import S3Place
from flotta_backup.stores.s3_settings import S3Settings
from flotta_backup.stores.store import StoredFile, StoreFailed

if TYPE_CHECKING:
    from obstore import WritableFile
    from obstore.store import ClientConfig, S3Config, S3Credential

PART_BYTES: Final = 16 << 20
"""A file has at most 10,000 parts."""
RANGE_BYTES: Final = 4 << 20
FIRST_RANGE_BYTES: Final = 256 << 10  # many readers want only the summary of a file
RETRIES: Final = 10
BACKOFF: Final = timedelta(seconds=1)  # at least, so the retries outlast an outage of 10 s
ANY_REGION: Final = "us-east-1"
"""What stores other than Amazon's expect, if they have no regions."""
DISCARD: Final = "discard an upload"
"""The name of threads that do."""
_PLAIN_CODE: Final = re.compile(r"[A-Za-z]{1,40}")


class S3Store:
    """An archive's `Store` in an S3 bucket."""

    def __init__(self, place: S3Place, settings: S3Settings) -> None:
        self._place = place
        self._settings = settings
        self._whom = settings.s3_endpoint or f"Amazon S3 in {settings.s3_region}"
        self._listed: Collection[str] = ()
        with self._translate_errors():
            self._s3 = self._client(checksums=settings.s3_endpoint is None)

    def _client(self, *, checksums: bool) -> stores.S3Store:
        """Make a client of the bucket.

        `checksums`: Object Lock requires them, and some stores other than Amazon's refuse them.
        """
        region = self._settings.s3_region or ANY_REGION
        endpoint = self._settings.s3_endpoint or f"https://s3.{region}.amazonaws.com"
        timeout = timedelta(milliseconds=self._settings.s3_timeout_ms)
        options: ClientConfig = {"timeout": timeout, "allow_http": endpoint.startswith("http://")}
        if (authorities := self._settings.s3_ca()) is not None:
            options["root_certificate"] = authorities
        config: S3Config = {  # the library takes any option that is not given here from an AWS_ variable
            "region": region,
            "aws_endpoint_url_s3": endpoint,  # has precedence over `endpoint`
            "virtual_hosted_style_request": False,
            "s3_express": False,
            "skip_signature": False,
            "disable_bulk_delete": True,  # not every store has DeleteObjects
        }
        if checksums:
            config["checksum_algorithm"] = "SHA256"
        return stores.S3Store(
            self._place.bucket,
            prefix=self._place.folder,
            config=config,
            client_options=options,
            retry_config={
                "max_retries": RETRIES,
                "backoff": {"init_backoff": BACKOFF, "max_backoff": 1.5 * BACKOFF},
                "retry_timeout": timeout + RETRIES * BACKOFF,  # counts from the first attempt, which may time out
            },
            credential_provider=partial(_credential, self._settings),  # in place of all that the library would look for
        )

    @property
    def place(self) -> str:
        return str(self._place)

    def identity(self) -> Hashable:
        return self.place

    def files(self) -> list[StoredFile]:
        """The union of two listings, so it may name files that were deleted during the call.

        A listing has pages and is no snapshot: a join between two pages can hide both the joined file and its parts.
        That joined file is complete before the second listing begins; if a join disturbs that one, the first has the
        parts.
        """
        with self._translate_errors():
            sizes = {file["path"]: file["size"] for _ in range(2) for page in self._s3.list() for file in page}
        self._listed = sizes.keys()
        return sorted(StoredFile(name, size) for name, size in sizes.items())

    def read(self, name: str) -> Iterator[bytes]:
        offset = 0
        size = 1
        step = min(FIRST_RANGE_BYTES, RANGE_BYTES)
        while offset < size:
            with self._translate_errors(name):
                try:
                    response = self._s3.get(name, options={"range": (offset, offset + step)})
                except BaseError as error:
                    if parse_s3_error(str(error)).is_beyond_end:
                        return
                    raise
                piece = bytes(response.bytes())
                size = response.meta["size"]
            yield piece
            offset, step = offset + len(piece), RANGE_BYTES

    def new(self, name: str) -> NewFile:
        """Only a name in the last listing is looked up: names are unique, unless a join derives one from a listing."""
        if name in self._listed:
            with self._translate_errors(name), suppress(FileNotFoundError):
                self._s3.head(name)
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), f"{self._place}/{name}")
        return _S3File(
            self._translate_errors, obstore.open_writer(self._s3, name, buffer_size=PART_BYTES, max_concurrency=1)
        )

    def remove(self, names: Iterable[str]) -> None:
        for name in names:
            with suppress(FileNotFoundError), self._translate_errors(name):
                self._s3.delete(name)

    def remove_unfinished(self, before_ms: int) -> None:
        """A rule of the bucket does this."""

    @contextmanager
    def _translate_errors(self, name: str = "") -> Iterator[None]:
        """Errors of the library in words. A missing file is a FileNotFoundError."""
        try:
            yield
        except FileExistsError:
            raise
        except (BaseError, OSError) as error:
            failure = parse_s3_error(str(error))
            if isinstance(error, FileNotFoundError) and not failure.lacks_bucket:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), f"{self._place}/{name}") from None
            if failure.needs_checksums:
                self._s3 = self._client(checksums=True)  # for the caller's next attempt
            summary = _summary(failure, system_error_note(str(error)))
            raise StoreFailed(errno.EIO, self._reason(failure), f"its S3 service {summary}") from None

    def _reason(self, failure: S3Error) -> str:
        if failure.key_problem:
            return failure.key_problem
        if (code := failure.code) is not None:
            message = unescape(failure.message).strip().rstrip(".")
            if code == "NoSuchBucket":
                return f"there is no bucket {self._place.bucket} at {self._whom}"
            return f"{self._whom} refuses: {message} ({code})" if message else f"{self._whom} refuses: {code}"
        if failure.http_status:
            return f"{self._whom} refuses: {failure.http_status}"
        if failure.is_redirect:
            return f"{self._whom} has the bucket {self._place.bucket} in another region: set s3_region"
        if failure.is_timeout:
            return f"{self._whom} does not answer in time"
        return f"{self._whom} cannot be reached, or the link broke or is too slow for s3_timeout_ms"


def _summary(failure: S3Error, system_error: str) -> str:
    if failure.key_problem:
        return "needs a key, which cannot be read"
    if failure.code is not None:
        code = f" ({failure.code})" if _PLAIN_CODE.fullmatch(failure.code) else ""
        return f"refuses access{code}"
    if failure.http_status:
        return f"refuses access (HTTP status {failure.http_status[:3]})"
    if failure.is_redirect:
        return "has the bucket in another region"
    if failure.is_timeout:
        return "is unreachable, or does not answer in time"
    return f"is unreachable{system_error}"


class _S3File:
    """A file that is being uploaded to S3.

    Its parts are in the store as soon as they are full. Those of a discarded file are deleted in the background.
    """

    def __init__(self, translate_errors: Callable[[], AbstractContextManager[None]], file: WritableFile) -> None:
        self._translate_errors = translate_errors
        self._file: WritableFile | None = file

    def write(self, piece: bytes) -> None:
        with self._translate_errors():
            self._open.write(piece)

    def finish(self) -> None:
        with self._translate_errors():
            self._open.close()
        self._file = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        if self._file is not None:
            Thread(target=_discard, args=(self._file,), name=DISCARD, daemon=True).start()
            self._file = None

    @property
    def _open(self) -> WritableFile:
        if self._file is None:
            raise ValueError("the file is closed")
        return self._file


def _credential(settings: S3Settings) -> S3Credential:
    """It expires at once, so that the library asks again for each request, also within an upload."""
    key_id, secret, token = settings.s3_key()
    return {"access_key_id": key_id, "secret_access_key": secret, "token": token, "expires_at": datetime.now(UTC)}


def _discard(file: WritableFile) -> None:
    with suppress(BaseError, OSError):
        file.__exit__(OSError, None, None)  # its way to say that nothing shall appear
