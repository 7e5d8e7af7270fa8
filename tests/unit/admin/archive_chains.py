"""The chains of an archived table with two shards."""

from flotta_admin.backups.archiver.chains import Chains
from flotta_backup.format.names import ShardKey

ONE, TWO = ShardKey("t1", 0, 2), ShardKey("t1", 1, 2)
DAY = 1_000


def rooted():
    chains = Chains()
    chains.tables_are({"t1": ("orders", [ONE, TWO])}, 0)
    for key in (ONE, TWO):
        chains.begin(key, 10, 100)
    assert chains.take_root("t1", 100, {ONE: 10, TWO: 15})
    return chains
