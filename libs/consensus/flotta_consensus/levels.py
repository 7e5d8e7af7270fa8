"""Release levels, so that nodes of two releases can work in one cluster while it is upgraded.

A process exits at a log entry that it does not know. So a release that adds a kind of entry, or a field in one, raises
`LEVEL`. A leader writes such entries only while every member has reported at least that level, learners included.

Example: an entry comes with level 2. With the members 1, 2 and 3 the leader writes it once `least((1, 2, 3))` is 2 or
more.

The reported levels are on disk, so that a restarted leader knows the level of a member that is offline.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from flotta_consensus.identity import DataDirectory

LEVEL: Final = 24
"""The level of this release. Each level added these commands:

| level | coordinators | storage nodes |
|---|---|---|
| 2 | `create_table`, `drop_table` | |
| 3 | `create_tables_for_restore`, `begin_copy` into a cluster that has tables | |
| 4 | `set_table_options`, tables with tags | `kv.txn` |
| 5 | | `kv.calls` |
| 6 | | `kv.clear`, `kv.expire@2` |
| 7 | `stage_table`, `replace_table`, `unstage_table` | |
| 8 | `create_credential`, `drop_credential`, `rotate_credential`, `set_grant`, `create_namespace` | |
| 9 | `note_starts`, `hold_default`, `restore_tables`, `finish_restore`, `abandon_restore` | |
| 10 | fields of `recover_shard`, `begin_compaction`, `rebalance` and of commands that create tables | |
| 11 | `create_mirror`, `show_mirror`, `copy_mirror`, `promote_mirror`, `finish_mirror` | `kv.mirror` |
| 12 | `commit_mirror`, `cancel_mirror`, `drop_mirror`, fields of `promote_mirror` and `set_table_options` | |
| 13 | the field `author` of all commands | |
| 14 | `limit_mirror`, fields of `create_mirror` and `copy_mirror` | `kv.term`, `kv.import_ids` |
| 15 | the field `shared` of `create_namespace` | no command; leaders delete the rows of transient locks |
| 16 | `rejoin_mirror`, fields of `commit_mirror`, `set_table_options`, `init_shards`, `abandon_restore` | `kv.reopen` |
| 17 | `grow_table`, the field `grow` of `create_table`, `set_table_options` and `restore_tables` | |
| 17 | `switch_split`, the field `prepare` of `set_shard_count` | `kv.prune@2` |
| 17 | `split_mirror`, the field `machine` of `hello_node` | `kv.mirror@2` |
| 18 | | `kv.prepare`, `kv.decide`, `kv.finish`, `kv.fence` |
| 19 | | `kv.expire@3` |
| 20 | `drop_lost_table` | `kv.prepare@2`, `kv.decide@2` |
| 20 | the field `planned` of `observe_nodes`, fields of `commit_mirror` | `kv.expire@4`, `kv.seal@2` |
| 21 | the field `leader_zone` of `create_table`, `set_table_options` and `restore_tables` | |
| 22 | | `kv.index`, `kv.build_index` |
| 22 | `create_index`, `drop_index`, `finish_index`, `mirror_indexes`, the field `indexes` of `restore_tables` | |
| 23 | | `kv.take` |
| 24 | the second extraction and `strict` in index definitions, `error_kind` of `finish_index` | `kv.index@2` |
"""

NOT_HEARD: Final = -1
_DIGITS_MAX = 9


class PeerLevels:
    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self._reported: dict[int, tuple[str, int]] = {}

    def heard(self, node_num: int, node_id: str, reported: str) -> int:
        """Take the level that a peer reports, and return it. The caller stores it in the `PeerBook`, where `least`
        finds it. A peer of a release without levels has level 0."""
        level = int(reported) if reported.isascii() and reported.isdigit() and len(reported) <= _DIGITS_MAX else 0
        self._reported[node_num] = (node_id, level)
        return level

    def least(self, node_nums: Iterable[int]) -> int:
        """The lowest level of these nodes. NOT_HEARD if one of them has never reported any."""
        peers, mine = self._directory.peers, self._directory.identity.node_num
        levels = (LEVEL if node_num == mine else peers.level_of(node_num) for node_num in node_nums)
        return min((NOT_HEARD if level is None else level for level in levels), default=LEVEL)

    def by_name(self) -> dict[str, int]:
        """The level of this node, and of each node that has connected since the start, by node id."""
        mine = self._directory.identity
        heard = {**self._reported, mine.node_num: (mine.node_id, LEVEL)}
        return dict(heard[node_num] for node_num in sorted(heard))
