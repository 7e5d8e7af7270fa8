"""The manifest of a backup in Flotta's own format: one JSON document beside the data files, with its own checksum.
Pure.

It is written last. A directory with a manifest is a complete backup, unless its removal was interrupted. The manifest
names each file with its length and hash, and each shard of each table exactly once. Any other document is a ValueError.

- Format 1 has only `default`, without options; all releases can read it.
- Format 2 has options or other tables. The first releases refuse it, since they would restore only a part of it.
- Format 3 has a table with tags, for releases that know tags.

The options of a table contain its permissions, unless access is unrestricted. Releases that do not know this option do
not restore the table.

Earlier releases refuse every key that they do not know, and `flotta check` every other file. So the credentials are
the first of two values of the key `has_rights`: those releases read only the last. `transactions` is
there too, since the releases that read the first value ignore its other keys.
"""

from __future__ import annotations

import hashlib
import json
from typing import Annotated, Any, Final, Literal, NotRequired, Self

from flotta_cluster.cluster_limits import REPLICATION_FACTOR_MAX, SHARDS_MAX
from flotta_cluster.hashing import DEFAULT_TABLE, has_tags, shard_name
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, TypeAdapter, ValidationError, model_validator
from typing_extensions import TypedDict  # pydantic refuses that of `typing` before Python 3.12

FORMATS: Final = (1, 2, 3)
MANIFEST_FILE: Final = "manifest.json"
PARTIAL: Final = ".partial"  # ends the names of growing backups
MANIFEST_BYTES_MAX: Final = 64 << 20
_U62 = (1 << 62) - 1

Count = Annotated[int, Field(ge=0, le=_U62)]
Sha256 = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
CountOfShards = Annotated[int, Field(ge=1, le=SHARDS_MAX)]
CountOfReplicas = Annotated[int, Field(ge=1, le=REPLICATION_FACTOR_MAX)]


class _Part(BaseModel):
    """Base of the parts of a manifest."""

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True)


class ShardFile(_Part):
    """One shard at one index of its log, and the file with its rows."""

    shard_id: Annotated[str, Field(pattern=r"^(shard|[tg][0-9]{1,19})-[0-9]{1,4}$")]
    shard_index: Count
    shard_count: CountOfShards
    epoch: Count
    applied_index: Count
    revision: Count  # greatest version that a row can have
    group_time_ms: Count  # rows that had expired by then are left out
    rows: Count
    file_bytes: Count
    sha256: Sha256

    @property
    def file(self) -> str:
        return file_of(self.shard_id)


class TableDefinition(_Part):
    """A table without its shards. A release refuses to restore `options` that it does not know."""

    name: Annotated[str, Field(min_length=1)]
    table_id: Annotated[str, Field(pattern=r"^(default|[tg][0-9]{1,19})$")]
    num_shards: CountOfShards
    replication_factor: CountOfReplicas
    options: dict[str, Any] = {}


class SavedTable(TableDefinition):
    """A table in a backup, with the files of its shards."""

    shards: list[ShardFile]

    @property
    def rows(self) -> int:
        return sum(shard.rows for shard in self.shards)

    @property
    def group_time_ms(self) -> int:
        return max(shard.group_time_ms for shard in self.shards)

    @model_validator(mode="after")
    def _every_shard_once(self) -> Self:
        if [shard.shard_index for shard in self.shards] != list(range(self.num_shards)):
            raise ValueError(f"it does not name each of its {self.num_shards} shards once and in order")
        if any(shard.shard_count != self.num_shards for shard in self.shards):
            raise ValueError("its shards have different shard counts")
        if any(shard.shard_id != shard_name(self.table_id, shard.shard_index) for shard in self.shards):
            raise ValueError(f"it names a shard that does not belong to {self.table_id}")
        return self


class SavedCredential(TypedDict):
    """A credential in a backup."""

    tokens: dict[Sha256, Count]  # when each expires, in ms since the epoch; 0: never
    grants: dict[str, dict[str, Any]]  # by the id of a table, ALL_TABLES or CLUSTER
    certificates: NotRequired[list[str]]  # the bound identities; earlier releases ignore them


_check_credentials: Final = TypeAdapter[Any](dict[str, SavedCredential] | None).validate_python
_check_transactions: Final = TypeAdapter[Any](dict[str, bool] | None).validate_python


class Manifest(_Part):
    """The manifest of a complete backup. Its times are by the clock of the service that made it; 0 or 1: unknown."""

    cluster_id: str
    map_version: Count
    begun_ms: Count
    ended_ms: Count
    tables: Annotated[list[SavedTable], Field(min_length=1)]
    has_rights: Annotated[bool, Field(exclude=True)] = False
    """False for backups of earlier releases or of Armada, which do not say who may use a table."""
    credentials: Annotated[Any, AfterValidator(_check_credentials), Field(exclude=True)] = None
    """A `SavedCredential` by name, from `saved_rights.credentials_of`; None: the backup does not say."""
    transactions: Annotated[dict[str, bool] | None, Field(exclude=True)] = None
    """Of a full backup in an archive: the tables, saved or not, that may have a part of a transaction across shards
    which is in a dump. True: all those parts have finished by `ended_ms`. None: the backup does not say."""

    @property
    def shards(self) -> list[ShardFile]:
        return [shard for table in self.tables for shard in table.shards]

    @property
    def revision(self) -> int:
        """The greatest version that a row can have."""
        return max(shard.revision for shard in self.shards)

    @property
    def rows(self) -> int:
        return sum(shard.rows for shard in self.shards)

    @property
    def file_bytes(self) -> int:
        return sum(shard.file_bytes for shard in self.shards)

    @property
    def what(self) -> str:
        """The size of the backup, in words."""
        tables = f" of {len(self.tables)} tables" if len(self.tables) > 1 else ""
        return f"{self.rows} keys of {len(self.shards)} shards{tables}"

    @model_validator(mode="after")
    def _every_table_once(self) -> Self:
        for identifiers in ([table.name for table in self.tables], [table.table_id for table in self.tables]):
            if len(set(identifiers)) != len(identifiers):
                raise ValueError("it names a table twice")
        return self


class _OfDefault(_Part):
    """The content of a manifest in format 1, which has only the table `default`. Its fields are in this order."""

    format: Literal[1] = 1
    cluster_id: str
    table: str
    map_version: Count
    num_shards: CountOfShards
    replication_factor: CountOfReplicas
    begun_ms: Count
    ended_ms: Count
    shards: list[ShardFile]


class _OfTables(Manifest):
    """The content of a manifest in formats 2 and 3, which have any tables."""

    format: Literal[2, 3]


def file_of(shard_id: str) -> str:
    table, _, index = shard_id.rpartition("-")
    return f"{table}-{int(index):05}.rows"


def encode(manifest: Manifest) -> bytes:
    beside = {"credentials": manifest.credentials, "transactions": manifest.transactions}
    return document(_content(manifest), has_rights=manifest.has_rights, **beside)


def document(
    content: dict[str, Any], *, has_rights: bool = False, credentials: object = None, transactions: object = None
) -> bytes:
    """The document with its format and its checksum. `has_rights` is outside of the content, where earlier releases
    ignore it."""
    made = {"flotta_backup": content["format"], "sha256": _checksum(content), "content": content}
    beside = {"sha256": _checksum(credentials), "credentials": credentials}
    if transactions is not None:
        beside |= {"transactions_sha256": _checksum(transactions), "transactions": transactions}
    has_beside = credentials is not None or transactions is not None
    if has_rights or has_beside:
        made["has_rights"] = True
    text = json.dumps(made, indent=1)
    if has_beside:
        first = json.dumps(beside)
        text = text.replace('\n "has_rights": ', f'\n "has_rights": {first},\n "has_rights": ')
    return text.encode() + b"\n"


def decode(document: bytes) -> Manifest:
    """The inverse of `encode`. ValueError says what is wrong."""
    try:
        parsed = json.loads(document, object_pairs_hook=lambda pairs: dict(pairs) | dict(reversed(pairs)))
    except (ValueError, RecursionError) as error:
        raise ValueError(f"{MANIFEST_FILE} is not JSON") from error
    if not isinstance(parsed, dict) or "flotta_backup" not in parsed:
        raise ValueError(f"{MANIFEST_FILE} is not the manifest of a Flotta backup")
    if parsed["flotta_backup"] not in FORMATS:
        raise ValueError(f"its format is {parsed['flotta_backup']!r:.20}, but this release reads 1 to {FORMATS[-1]}")
    content = parsed.get("content")
    has_rights = parsed.get("has_rights", False)
    if parsed.keys() - {"flotta_backup", "sha256", "content", "has_rights"} or type(has_rights) not in (bool, dict):
        raise ValueError(f"{MANIFEST_FILE} has parts that this release does not know")
    beside = has_rights if isinstance(has_rights, dict) else {}
    credentials = beside.get("credentials")
    transactions = beside.get("transactions")
    if (
        parsed.get("sha256") != _checksum(content)
        or (isinstance(has_rights, dict) and beside.get("sha256") != _checksum(credentials))
        or beside.get("transactions_sha256", _checksum(None)) != _checksum(transactions)
    ):
        raise ValueError(f"{MANIFEST_FILE} does not match its checksum")
    try:
        permissions = {"has_rights": bool(has_rights), "credentials": _check_credentials(credentials)}
        facts = {**permissions, "transactions": _check_transactions(transactions)}
        return _manifest(parsed["flotta_backup"], content).model_copy(update=facts)
    except ValidationError as error:
        first = error.errors()[0]
        where = ".".join(str(part) for part in first["loc"])
        raise ValueError(f"{MANIFEST_FILE}: {where}{': ' if where else ''}{first['msg']}") from error


def _content(manifest: Manifest) -> dict[str, Any]:
    only = manifest.tables[0]
    if len(manifest.tables) > 1 or only.table_id != DEFAULT_TABLE or only.options:
        with_tags = any(has_tags(table.table_id) for table in manifest.tables)
        return {"format": 3 if with_tags else 2, **manifest.model_dump()}
    sizes: dict[str, Any] = {"num_shards": only.num_shards, "replication_factor": only.replication_factor}
    facts = manifest.model_dump(exclude={"tables"})
    return _OfDefault(table=DEFAULT_TABLE, **sizes, shards=only.shards, **facts).model_dump()


def _manifest(form: int, content: Any) -> Manifest:
    if form != 1:
        return _OfTables.model_validate(content)
    of_default = _OfDefault.model_validate(content)
    sizes: dict[str, Any] = {"num_shards": of_default.num_shards, "replication_factor": of_default.replication_factor}
    table = SavedTable(name=DEFAULT_TABLE, table_id=DEFAULT_TABLE, **sizes, shards=of_default.shards)
    facts = of_default.model_dump(include={"cluster_id", "map_version", "begun_ms", "ended_ms"})
    return Manifest(tables=[table], **facts)


def _checksum(content: Any) -> str:
    return hashlib.sha256(json.dumps(content, sort_keys=True, separators=(",", ":")).encode()).hexdigest()
