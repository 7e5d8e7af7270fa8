"""The events that a campaign of this world must trigger, and the other counts that it reports."""

from __future__ import annotations

from tests.simulation.campaign import Simulator
from tests.simulation.worlds.archive.world import has_stalled_child, run_archive

SIMULATOR = Simulator(
    "archive",
    run_archive,
    {
        "restores_compared": "restores compared",
        "restores_refused": "restores refused",
        "offers_restored": "offered times restored",
        "archivers_killed": "archivers killed",
        "clock_jumps": "clock jumps",
        "files_lost": "files lost",
        "files_corrupted": "files corrupted",
        "archives_emptied": "archives emptied",
        "store_outages": "outages of the store",
        "stores_filled": "full stores",
        "files_deleted": "files joined, expired",
        "tables_resharded": "splits and merges",
        "transactions_committed": "transactions",
        "tables_dropped": "tables dropped",
        "permissions_changed": "permissions changed",
        "servers_crashed": "crashes",
    },
    ("restores_closed", "restores_fell_back", "drops_restored", "child_polls_failed"),
    {"stalled-child": (has_stalled_child, ())},
)
