"""What a machine stores about itself and its cluster, and the format of these files and of the join file.

A file is one line: its kind, its format, base64 of JSON, and a checksum. So it survives being pasted.

Invariant: no error message or `repr` has a secret.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from operator import not_
from pathlib import Path
from typing import ClassVar, Final, NamedTuple, Self

from flotta_runtime.config.addresses import join_address
from flotta_runtime.config.texts import decode_text, read_limited
from flotta_runtime.errors import StartupError
from flotta_runtime.network.listening import wildcard_for
from flotta_runtime.security.loopback import is_loopback
from pydantic import BaseModel, ConfigDict, Field

FORMAT: Final = b"1"
FORMAT_WITH_LEVEL: Final = b"2"  # releases that would ignore a file's `used_level` refuse it


class Model(BaseModel):
    """The base of stored records. It ignores unknown fields, so that a machine can join with the file of a later
    release."""

    model_config = ConfigDict(frozen=True, hide_input_in_errors=True)


class Record(Model):
    """Base of the models that are stored as a file of their own. `kind` names the file."""

    kind: ClassVar[str]

    @classmethod
    def _label(cls) -> bytes:
        return f"flotta-{cls.kind.replace(' ', '-')}".encode()

    def _format(self) -> bytes:
        return FORMAT

    def encode(self) -> bytes:
        payload = base64.b64encode(self.model_dump_json().encode())
        return b":".join((self._label(), self._format(), payload, _checksum(payload))) + b"\n"

    @classmethod
    def read(cls, path: Path) -> Self:
        try:
            raw = read_limited(path)
        except OSError as error:
            raise StartupError(f"the {cls.kind} {path} cannot be read: {error.strerror}") from error
        corrupt = StartupError(f"{path} is corrupt, or is not a {cls.kind}")
        try:
            line = "".join(decode_text(raw).split()).encode()
            label, version, payload, checksum = line.split(b":")
            if label != cls._label() or checksum != _checksum(payload):
                raise corrupt
            if version not in (FORMAT, FORMAT_WITH_LEVEL):
                raise StartupError(f"{path} has an unknown format: install the release that wrote it")
            return cls.model_validate_json(base64.b64decode(payload))
        except ValueError:
            raise corrupt from None


def _checksum(payload: bytes) -> bytes:
    return hashlib.sha256(payload).hexdigest()[:16].encode()


class CertificateAuthority(Model):
    """The certificate and private key of a CA."""

    certificate: str
    key: str = Field(repr=False)


class Secrets(Model):
    """Everything that a rotation replaces."""

    secrets_id: str
    ca: CertificateAuthority | None  # None: the operator supplies the certificates
    internal_token: str = Field(repr=False)
    admin_key: str = Field(repr=False)
    operator_token: str = Field(repr=False)

    @property
    def metrics_token(self) -> str:
        """Derived, so that all machines agree on it without storing it. It reveals nothing of the internal token."""
        return hmac.new(self.internal_token.encode(), b"metrics", hashlib.sha256).hexdigest()


class Keyring(Record):
    """A machine's secrets. It presents `current`. During a rotation it also accepts `upcoming` or `previous`."""

    kind: ClassVar[str] = "keyring"

    current: Secrets
    upcoming: Secrets | None = None
    previous: Secrets | None = None

    @property
    def accepted(self) -> tuple[Secrets, ...]:
        return tuple(secrets for secrets in (self.current, self.upcoming, self.previous) if secrets is not None)

    @property
    def version(self) -> str:
        """The ids of the accepted secrets, beginning with the current ones. It differs after each step of a rotation,
        and is not secret."""
        return ",".join(secrets.secrets_id for secrets in self.accepted)


class NewSecrets(Record):
    """The secrets file, which carries the new secrets of a rotation."""

    kind: ClassVar[str] = "secrets file"

    replaces: str  # a `secrets_id`, so that an old file cannot bring revoked secrets back
    secrets: Secrets


class Archive(Model):
    """The location of the cluster's archive, and its S3 settings."""

    location: str  # an absolute directory, or s3://bucket/folder
    s3_settings: dict[str, str] = Field(default={}, repr=False)


class JoinFile(Record):
    """The join file: what a new machine needs to join the cluster."""

    kind: ClassVar[str] = "join file"

    cluster_id: str
    coordinators: tuple[str, ...] = Field(min_length=1)
    keyring: Keyring
    archive: Archive | None
    used_level: int = Field(default=0, exclude_if=not_)  # as in the machine file

    def _format(self) -> bytes:
        return FORMAT_WITH_LEVEL if self.used_level else FORMAT


class CertificateFiles(Model):
    """The paths of a certificate, key and CA that the operator supplies."""

    cert: Path
    key: Path
    ca: Path


class Ports(NamedTuple):
    """The ports of the four services of a machine that runs `flotta server`."""

    gateway: int = 7000
    storage: int = 8001
    coordinator: int = 9001
    admin: int = 8089

    @classmethod
    def starting_at(cls, base: int | None) -> Ports:
        return cls() if base is None else cls(*range(base, base + len(cls._fields)))


class Machine(Record):
    """The machine file: a machine's name, host and ports, and the cluster that it belongs to."""

    kind: ClassVar[str] = "machine file"

    name: str
    host: str
    ports: Ports
    shards: int  # of the table `default`, if this machine founds the cluster
    used_level: int = 0  # the release level that its services may have stored; 0: none is recorded
    cluster_id: str | None = None  # None: `--init` has not finished
    coordinators: tuple[str, ...]
    archive: Archive | None = None
    own_certificate: CertificateFiles | None = None
    is_retired: bool = False
    # These are omitted while they are unset, so that an upgrade on a full disk need not rewrite the file.
    zone: str = Field(default="", exclude_if=not_)  # empty: the settings decide
    extra_names: tuple[str, ...] = Field(default=(), exclude_if=not_)

    @property
    def names(self) -> tuple[str, ...]:
        """The names in its certificate. Other machines use only the host."""
        return tuple(dict.fromkeys((self.host, *self.extra_names)))

    @property
    def has_sole_coordinator(self) -> bool:
        return self.coordinators == (self.address(self.ports.coordinator),)

    def address(self, port: int) -> str:
        return join_address(self.host, port)

    def _format(self) -> bytes:
        return FORMAT_WITH_LEVEL if self.used_level else FORMAT

    def listen_address(self, port: int) -> str:
        return join_address(self.host if is_loopback(self.host) else wildcard_for(*self.names), port)
