"""Rewords stored sentences for display: decisions from before release level 24, and the texts of operations.

Coordinators of two releases must store the same rows, so a sentence that a transition stores never changes. Decisions
need no new rule here: change them in `wording.py`.
"""

from __future__ import annotations

import re
from typing import Final

_WORDS: Final = tuple(
    (re.compile(stored), shown)
    for stored, shown in (
        (
            r"^(\d+) shards each of (.+) grow together into one: (\d+) become (\d+), and .*",
            r"\1 shards each of \2 merge into one: \3 become \4",
        ),
        (
            r"each divides into (\d+), and of the (\d+) (\d+) each grow together into one$",
            r"each splits into \1, and then \3 each of the \2 merge into one",
        ),
        (r"each divides into (\d+)$", r"each splits into \1"),
        (r"each grow together into one$", "each merge into one"),
        (r": they take nothing more, and it follows$", ", which refuse all keys until it has taken them over"),
        (r"^(\S+) divided at epoch", r"\1 split at epoch"),
        (r"^(every shard of .+) has divided: it has", r"\1 has split: it has"),
        (r"^the division of (.+) from (\d+) into", r"the split of \1 from \2 into"),
        (r"^(operation \d+), the division of ", r"\1, the split of "),
        (r"^(\S+) is where it was wanted$", r"\1 has moved to the nodes that were chosen for it"),
        (r"^(.+) ruled that it may ", r"\1 set its permissions: it may "),
        (r"^an operator rules that ", "an operator changed the options of the table: "),
        (
            r"^(operation \d+) is to find out if default is unwritten$",
            r"\1 checks if default is empty; it takes no writes",
        ),
        (r" has all rows, and takes writes$", " has all rows, and takes writes unless it is read-only"),
        (r"^no longer so: ", "resolved: "),
        (r"^an operator ordered it: ", "by operator request: "),
        (r"goes on alone, whose log ended at index", "continues alone; its log ended at index"),
        (r"(, and .+ (?:is|are)) given up(;|$)", r"\1 marked as lost\2"),
        (r" goes on from its replica on ", " continues from its replica on "),
        (r" is lost too, so (\S+) is to go on$", r" is lost too, so \1 takes over"),
        (
            r" is lost for good, so its data directory (\(number \d+\)) takes part no more,",
            r" is permanently lost, so its data directory \1 is no longer used,",
        ),
        (r" came with an empty data directory, and takes part again as ", " rejoined with an empty data directory as "),
        (r"^(\S+) said hello from ", r"\1 joined from "),
        (r"^the first leader founded cluster (\S+)$", r"cluster \1 was created"),
        (r" heartbeat and may take replicas$", " heartbeat and can now host replicas"),
        (r"; (\S+) should lead it$", r"; its preferred leader is \1"),
        (r"^(\S+: )?(\d+) shards of (\d+) replicas, ", r"\1\2 shards with replication factor \3, "),
        (r"^(\S+: )?1 shards with ", r"\g<1>1 shard with "),
        (r"^(\S+) had been welcomed by coordinators ", r"\1 had been registered by coordinators "),
        (r", and ends to follow it$", ", and stops following it"),
        (r" follows its source no more, and ", " no longer follows its source, and "),
        (r" is no more: ", " no longer exists: "),
        (r"^nobody fills (.+) any more: ", r"\1 is no longer being filled: "),
        (r"; those of before count for (\d+) s$", r"; earlier tokens stay valid for \1 s"),
        (r"^(an operator drains \S+ .+) are to leave it$", r"\1 will move off it"),
        (r"^(\S+ leads \S+ in term \d+); before it was ", r"\1; the previous leader was "),
        (r" was dropped$", " was dropped or replaced"),  # why an operation ended; a restore replaces tables
    )
)


def in_plain_words(stored: str) -> str:
    for pattern, shown in _WORDS:
        stored = pattern.sub(shown, stored)
    return stored
