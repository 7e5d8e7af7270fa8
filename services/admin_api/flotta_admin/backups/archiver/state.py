"""How far an archiver was, so that the next one goes on: a JSON document, and the blocks that were stored later.
Pure."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Any, Final

from flotta_backup.format.names import ShardKey
from flotta_proto.flotta.archive_pb2 import Block, Round

from flotta_admin.backups.archiver.chains import Chain, Chains, Gap, LostShard, Root

FORMAT: Final = 1


def encode(chains: Chains, cluster_id: str) -> bytes:
    found: dict[str, Any] = {
        "flotta_archive_state": FORMAT,
        "cluster_id": cluster_id,
        "shards": [
            [*key, chain.since, chain.upto, chain.saved, chain.covered_ms] for key, chain in chains.shards.items()
        ],
        "roots": {table_id: asdict(root) for table_id, root in chains.roots.items()},
        "names": chains.names,
        "gaps": [asdict(gap) for gap in chains.gaps],
        "dropped": chains.dropped,
        "lost": [[*lost.key, lost.since_ms, lost.why] for lost in chains.lost()],
    }
    return json.dumps(found, separators=(",", ":")).encode() + b"\n"


def decode(document: bytes) -> tuple[Chains, str]:
    """The chains, and the id of the cluster. ValueError for anything else than an undamaged state of this format."""
    try:
        found = json.loads(document)
        if found["flotta_archive_state"] != FORMAT:
            raise ValueError("it is of another release")
        chains = Chains(
            shards={
                ShardKey(str(table), int(index), int(count)): Chain(*map(int, rest))
                for table, index, count, *rest in found["shards"]
            },
            roots={str(table_id): Root(**root) for table_id, root in found["roots"].items()},
            names=dict(found["names"]),
            gaps=[Gap(**gap) for gap in found["gaps"]],
            dropped=dict(found["dropped"]),
        )
        for table, index, count, since_ms, why in found.get("lost", ()):  # early states have none
            chains.remember(LostShard(ShardKey(str(table), int(index), int(count)), int(since_ms), str(why)))
        for key in chains.shards:
            chains.wanted[key.table_id] = chains.wanted.get(key.table_id, frozenset()) | {key}
        return chains, str(found["cluster_id"])
    except (KeyError, TypeError, AttributeError, RecursionError) as error:
        raise ValueError("it is damaged") from error


def replay(chains: Chains, block: Block) -> None:
    """Take account of a block that may have been stored after the state. Blocks that do not continue a chain are
    skipped: the archiver asks again for all changes since its end."""
    kind = block.WhichOneof("kind")
    if kind == "shard":
        told = block.shard
        key = ShardKey(told.table_id, told.shard_index, told.shard_count)
        chain = chains.shards.get(key)
        if chain is not None and told.after <= chain.saved < told.upto:
            chain.saved, chain.upto = told.upto, max(chain.upto, told.upto)
    elif kind == "round":
        _replay_round(chains, block.round)


def _replay_round(chains: Chains, told: Round) -> None:
    behind = {ShardKey(one.table_id, one.shard_index, one.shard_count) for one in told.behind}
    for key, chain in chains.shards.items():
        if key not in behind:
            chain.covered_ms = max(chain.covered_ms, told.time_ms)
