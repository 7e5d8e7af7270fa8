"""Starts of a data directory, and how a peer distinguishes a copy of the directory from the original.

A data directory has a number. It grows by `STEP` with each start that peers do not refuse, and by 1 each minute while
the process runs and its disk has free space. It is stored before peers see it. So a process that starts from the newest
state of its directory always presents a higher number than its peers remember. A copy or an older state does not, once
the original has run for two more minutes or has started again. Before that, peers refuse a copy only while the original
runs.

Example: peers remember the number 7 of node-3. A restart presents 9. A copy that was made at the number 4 presents 6,
and is refused."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import Final

RAISE_EVERY_MS: Final = 60_000
STEP: Final = 2
"""Added to the number at each start. It must be greater than the 1 that each minute adds, for this reason: when all
disks of a cluster are copied within some seconds, one process may raise its number between two copies. The copied peers
then remember a number that is greater by 1 than the one on the copied disk of that process, and must still accept the
next start from this disk."""
NUMBER_MAX: Final = 1 << 62
_ID_CHARS_MAX: Final = 64
_ADDRESS_CHARS_MAX: Final = 512
_OVERTAKEN: Final = 1
"""Messages of one process can overtake each other, so a number may be lower by 1 than the newest that was seen."""


@dataclass(frozen=True, slots=True)
class Start:
    """One start of a data directory: its number, its random id, and its address."""

    number: int
    start_id: str  # the number at the start, then random: a start with a smaller number has a smaller id
    address: str = ""  # peers reach the process here; empty: unknown

    def encode(self) -> str:
        """The text in the metadata of a link."""
        return f"{self.number}/{self.start_id}/{self.address}"


class StartError(ValueError):
    """A text or message does not name a valid start."""


def make_start(number: int, start_id: str, address: str = "") -> Start | None:
    """A start as a peer named it. None if it named none. StartError if the values are invalid."""
    if not number and not start_id:
        return None
    sizes_fit = 0 < len(start_id) <= _ID_CHARS_MAX and len(address) <= _ADDRESS_CHARS_MAX
    if not 0 < number < NUMBER_MAX or not sizes_fit or not start_id.isalnum():
        raise StartError(f"number {number} and id '{start_id[:_ID_CHARS_MAX]}' do not name a valid start")
    return Start(number, start_id, address)


def parse_start(text: str) -> Start | None:
    """The inverse of `Start.encode`; None for an empty text."""
    if not text:
        return None
    number, _, rest = text.partition("/")
    start_id, _, address = rest.partition("/")
    if not number.isascii() or not number.isdigit() or len(number) > 20:
        raise StartError(f"'{text[:_ID_CHARS_MAX]}' does not name a valid start")
    return make_start(int(number), start_id, address)


class Judgement(enum.Enum):
    """The result of comparing a start with the newest one that is remembered of its data directory."""

    KNOWN = "known"  # the remembered start
    LATER = "later"  # the remembered start, with a raised number or a new address
    RESTARTED = "restarted"  # a first start, a restart, or a copy while the original runs: ask the remembered process
    OUTDATED = "outdated"  # a copy, or an older state of the directory: refuse it until it shows a greater number


def judge(known: Start | None, shown: Start | None) -> Judgement:
    """Compare the start that a process shows with the remembered one. A process that shows none is let in."""
    if shown is None:
        return Judgement.KNOWN
    if known is None:
        return Judgement.RESTARTED
    if shown.start_id == known.start_id:
        if shown.number > known.number or (shown.number == known.number and shown.address != known.address):
            return Judgement.LATER
        return Judgement.KNOWN if shown.number >= known.number - _OVERTAKEN else Judgement.OUTDATED
    return Judgement.RESTARTED if shown.number > known.number else Judgement.OUTDATED


def objection(witness: str, mine: str, known: Start | None, shown: Start) -> str:
    """Why the process of node `mine` may not continue; empty if it may. The process has presented its start to the node
    `witness`, which has answered with the start `known`. If the witness lets the process in, `known` is the start that
    was shown. Otherwise it is another one, which the witness remembers. So an ordinary restart gets no objection."""
    if known is None or known.start_id == shown.start_id:
        return older_copy(witness, mine) if judge(known, shown) is Judgement.OUTDATED else ""
    return older_copy(witness, mine) if known.number >= shown.number else still_runs(mine, known.address)


def outlasts(mine: Start, other: Start, with_me: int, with_others: int) -> bool:
    """Whether this process continues, though some peers remember `other` as the newest start of its data directory.
    Both processes work, since a network failure hid them from each other when the second one began.

    The process with the greater number continues at first, so that at most one of them exits. The one with the smaller
    number continues if more peers remember it, or if as many do and its `start_id` is smaller. Then it raises its
    number above that of `other`, which makes the other process exit."""
    if (mine.number, mine.start_id) > (other.number, other.start_id):
        return True
    return with_me > with_others or (with_me == with_others and mine.start_id < other.start_id)


def older_copy(witness: str, mine: str) -> str:
    return (
        f"this data directory is an older copy: {witness} knows a newer state of {mine}; start the newest data "
        f"directory of {mine}, or replace {mine}"
    )


def still_runs(mine: str, address: str) -> str:
    where = f" at {address}" if address else ""
    return f"{mine} already runs{where} from a copy of this data directory: stop one of them"
