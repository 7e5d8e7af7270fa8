"""An archive in a bucket of an S3 store. Nothing of it goes through a disk of this machine.

A large file is uploaded in parts, and appears with the last one. If the link breaks, its parts may stay in the store,
where no list of files has them; a rule of the bucket can delete them.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import timedelta
from html import unescape
from itertools import groupby
from threading import Thread
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

import obstore
from obstore import store as stores
from obstore.exceptions import BaseError

from flotta_backup.format.manifest import MANIFEST_FILE
from flotta_backup.stores.places import S3Place
from flotta_backup.stores.s3_settings import S3Access
from flotta_backup.stores.store import NewFile, StoredFile, StoreFailed

if TYPE_CHECKING:
    from obstore import WritableFile
    from obstore.store import ClientConfig, S3Config, S3Credential

PART_BYTES: Final = 16 << 20
"""A file has at most 10,000 parts."""
RANGE_BYTES: Final = 4 << 20
TIMEOUT: Final = timedelta(seconds=60)  # for a request with a part
TRIES_FOR: Final = timedelta(seconds=10)
TRIES: Final = 3
DISCARD: Final = "discard an upload"
"""The name of threads that do."""
_ERROR: Final = re.compile(r"<Code>([^<]*)</Code>(?:.*?<Message>([^<]*)</Message>)?", re.DOTALL)
_NOTHING_THERE: Final = "status code: 416"  # the file ends before the range
_STATUS: Final = re.compile(r"status code: (\d+[^:\n]*)")


class S3Store:
    def __init__(self, place: S3Place, access: S3Access) -> None:
        self._place = place
        self._whom = access.endpoint or f"Amazon S3 in {access.region}"
        credential: S3Credential = {
            "access_key_id": access.key_id,
            "secret_access_key": access.secret,
            "token": access.token,
            "expires_at": None,
        }
        options: ClientConfig = {"timeout": TIMEOUT, "allow_http": (access.endpoint or "").startswith("http://")}
        if access.authorities is not None:
            options["root_certificate"] = access.authorities
        config: S3Config = {"region": access.region}
        if access.endpoint is not None:
            config["endpoint"] = access.endpoint
        with self._told():
            self._s3 = stores.S3Store(
                place.bucket,
                prefix=place.folder,
                config=config,
                client_options=options,
                retry_config={"max_retries": TRIES, "retry_timeout": TRIES_FOR},
                credential_provider=lambda: credential,  # in place of all that the library would look for
            )

    @property
    def place(self) -> str:
        return str(self._place)

    def files(self) -> list[StoredFile]:
        with self._told():
            return sorted(StoredFile(one["path"], one["size"]) for some in self._s3.list() for one in some)

    def read(self, name: str, offset: int = 0) -> Iterator[bytes]:
        size = offset + 1
        while offset < size:
            with self._told(name):
                try:
                    found = self._s3.get(name, options={"range": (offset, offset + RANGE_BYTES)})
                except BaseError as error:
                    if _NOTHING_THERE in str(error):
                        return
                    raise
                piece, size = bytes(found.bytes()), found.meta["size"]
            yield piece
            offset += len(piece)

    def new(self, name: str) -> NewFile:
        with self._told(name), suppress(FileNotFoundError):
            self._s3.head(name)
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), f"{self._place}/{name}")
        return _S3File(self._told, obstore.open_writer(self._s3, name, buffer_size=PART_BYTES, max_concurrency=1))

    def remove(self, names: Iterable[str]) -> None:
        """Manifests and other files go with different requests, so that their order holds."""
        for _, some in groupby(names, lambda name: name.endswith(MANIFEST_FILE)):
            with self._told(), suppress(FileNotFoundError):
                self._s3.delete(list(some))

    def remove_unfinished(self, before_ms: int) -> None:
        """A rule of the bucket does this."""

    @contextmanager
    def _told(self, name: str = "") -> Iterator[None]:
        """Errors of the library in words. A missing file is a FileNotFoundError."""
        try:
            yield
        except FileExistsError:
            raise
        except (BaseError, OSError) as error:
            text = str(error)
            if isinstance(error, FileNotFoundError) and "NoSuchBucket" not in text:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), f"{self._place}/{name}") from None
            raise StoreFailed(errno.EIO, self._reason(text)) from None

    def _reason(self, text: str) -> str:
        if found := _ERROR.search(text):
            code, message = found[1], unescape(found[2] or "").strip().rstrip(".")
            if code == "NoSuchBucket":
                return f"there is no bucket {self._place.bucket} at {self._whom}"
            return f"{self._whom} refuses: {message} ({code})" if message else f"{self._whom} refuses: {code}"
        if found := _STATUS.search(text):
            return f"{self._whom} refuses: {found[1].strip()}"
        if "redirect" in text:
            return f"{self._whom} has the bucket {self._place.bucket} in another region: set s3_region"
        if "TimedOut" in text or "Timeout" in text or "timed out" in text:
            return f"{self._whom} does not answer in time"
        return f"{self._whom} cannot be reached, or the link broke"


class _S3File:
    """Its parts are in the store as soon as they are full. Nobody waits until those of a discarded file are deleted."""

    def __init__(self, told: Callable[[], AbstractContextManager[None]], file: WritableFile) -> None:
        self._told = told
        self._file: WritableFile | None = file

    def write(self, piece: bytes) -> None:
        with self._told():
            self._open.write(piece)

    def finish(self) -> None:
        with self._told():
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


def _discard(file: WritableFile) -> None:
    with suppress(BaseError, OSError):
        file.__exit__(OSError, None, None)  # its way to say that nothing shall appear
