"""The JSON of shards."""

from __future__ import annotations

from base64 import b64decode

from flotta_cluster.errors import InvalidArgument
from flotta_cluster.requests.request_checks import check_size
from flotta_cluster.requests.request_limits import KEY_BYTES_MAX
from pydantic import Field, StrictStr

from flotta_admin.models.base import ID_CHARS_MAX, Answer, ConfigState, Epoch, Leader, Replicas, Request


class KeyRange(Answer):
    """An equal slice of the positive 32-bit numbers, as KvDB shows it for a shard. It does not indicate which keys the
    shard has: that is decided by the key's hash modulo the number of shards."""

    start_key: str = Field(description="First number, 4 bytes big-endian, base64.")
    end_key: str = Field(description="Number after the last, 4 bytes big-endian, base64.")


class Shard(Answer):
    """A shard: a part of a table, replicated on several nodes."""

    shard_id: str = Field(description="The shard's name: shard-<index> in default, <table id>-<index> in other tables.")
    epoch: Epoch
    replicas: Replicas
    leader: Leader
    config_state: ConfigState
    key_range: KeyRange | None = Field(description="Informational; null if the coordinator provides none.")


class ResolveKeyRequest(Request):
    """Names a key."""

    key_base64: StrictStr = Field(min_length=1, description="The key, in standard Base64.")

    def key(self) -> bytes:
        try:
            key = b64decode(self.key_base64 + "=" * (-len(self.key_base64) % 4), validate=True)
        except ValueError as error:
            raise InvalidArgument("key_base64: not standard Base64") from error
        check_size("key_base64", len(key), KEY_BYTES_MAX)
        return key


class Explanation(Answer):
    """Why a shard is in its state, and what happens next."""

    shard_id: str = Field(description="The shard.")
    health: str = Field(
        description="The first that applies: QUORUM_LOST, CREATING, MOVING, DEGRADED (a replica is not ALIVE), TOO_FEW "
        "or TOO_MANY replicas (unless an operator chose the nodes), or HEALTHY."
    )
    now: list[str] = Field(description="A description of its state.")
    next: list[str] = Field(description="What the coordinators will do with it and what they are waiting for.")


class MoveRequest(Request):
    """Moves one replica to another node."""

    from_node_id: StrictStr = Field(max_length=ID_CHARS_MAX, description="The node that holds the replica.")
    to_node_id: StrictStr = Field(max_length=ID_CHARS_MAX, description="The node that should hold it instead.")
