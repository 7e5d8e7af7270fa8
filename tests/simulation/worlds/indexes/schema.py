"""The tables and indexes of this world. `default` keeps one shard; `tagged` splits and merges."""

from __future__ import annotations

from flotta import IndexField
from index_oracle import DAY, NAME, OWNER, PAID, RANK, SCORE, SEEN

SINGLE, TAGGED = "default", "tagged"
KEYS = {
    SINGLE: [b"k%d" % number for number in range(7)],
    TAGGED: [b"{%c}%d" % (tag, number) for tag in b"abcd" for number in range(3)],
}
# Both tables also have these, which ordinary writes leave alone.
LOADED_KEYS = (b"{w}0", b"{x}0", b"{y}0", b"{z}0")
TWIN_KEYS = (b"{t}0", b"{t}1")
CODE, TAG = IndexField("code", "str"), IndexField("$tag")
FIELDS = {
    "code": (CODE,),
    "tag-code": (TAG, CODE),
    "name": (NAME,),
    "name-rank": (NAME, RANK),
    "seen": (SEEN, SCORE),
    "wide": (PAID, DAY, OWNER, SCORE),
    "recent": (PAID, IndexField("$created")),
    "tag-updated": (TAG, IndexField("$updated")),
}
UNIQUE = {SINGLE: "code", TAGGED: "tag-code"}
ORDERED = {SINGLE: ("name", "name-rank", "seen", "wide", "recent")}
ORDERED[TAGGED] = (*ORDERED[SINGLE], "tag-updated")
