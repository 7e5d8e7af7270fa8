"""The commands that every database has: those behind its methods, and those for members, history and upkeep.

Their names begin with `db.`; those of a program's own commands should not.
"""

from __future__ import annotations

from typing import Any, Final

from flotta_replica.registry import Registry

from flotta_embedded.database.commands.command_txn import CommandTxn, TxnTable
from flotta_embedded.database.epochs import decode_epochs
from flotta_embedded.database.layout import (
    EPOCHS,
    HISTORY,
    HISTORY_END,
    HISTORY_EXTENT,
    MEMBERS,
    OUTCOMES,
    OUTCOMES_END,
    HistoryExtent,
    MemberRow,
    decode_history_row,
    decode_members,
    encode_members,
    history_key,
    outcomes_before,
)
from flotta_embedded.database.request_ids import NAMED, WINDOW_MS
from flotta_embedded.errors import CommandError

HISTORY_BYTES_MAX: Final = 64 << 20
HISTORY_MS_MAX: Final = 3_600_000
MEMBERS_MAX: Final = 9
NAMED_AT_ONCE: Final = 1_000  # outcomes that one upkeep checks, of calls whose request ids the program chose

built_in = Registry()


def _table(txn: CommandTxn, name: str) -> TxnTable:
    """Nodes of every release send "" for the default table."""
    return txn if name == "" else txn.table(name)


@built_in.command("db.put", quick=True)
def put(txn: CommandTxn, table: str, key: bytes, value: bytes) -> None:
    _table(txn, table).put(key, value)


@built_in.command("db.put_many")
def put_many(txn: CommandTxn, table: str, rows: list[list[bytes]]) -> None:
    put = _table(txn, table).put
    for key, value in rows:
        put(key, value)


@built_in.command("db.put_if_absent", quick=True)
def put_if_absent(txn: CommandTxn, table: str, key: bytes, value: bytes) -> bool:
    rows = _table(txn, table)
    if rows.get(key) is not None:
        return False
    rows.put(key, value)
    return True


@built_in.command("db.compare_and_swap", quick=True)
def compare_and_swap(txn: CommandTxn, table: str, key: bytes, expected: bytes | None, value: bytes) -> bool:
    rows = _table(txn, table)
    if rows.get(key) != expected:
        return False
    rows.put(key, value)
    return True


@built_in.command("db.compare_and_remove", quick=True)
def compare_and_remove(txn: CommandTxn, table: str, key: bytes, expected: bytes) -> bool:
    rows = _table(txn, table)
    return rows.get(key) == expected and rows.delete(key)


@built_in.command("db.remove", quick=True)
def remove(txn: CommandTxn, table: str, key: bytes) -> bool:
    return _table(txn, table).delete(key)


@built_in.command("db.barrier", quick=True)
def barrier(txn: CommandTxn) -> int:
    """Deletes a row that does not exist, so that the command is logged."""
    txn.own().delete(OUTCOMES)
    return txn.revision


@built_in.command("db.many")
def many(txn: CommandTxn, commands: list[Any]) -> None:
    """A batch of other commands. `Runner` recognises it, and never calls this function."""
    raise CommandError("NOT_A_TRANSACTION", "db.many does not run inside a transaction")


# --- members ----------------------------------------------------------------------------------------------------------


@built_in.command("db.add_member", quick=True)
def add_member(txn: CommandTxn, name: str, address: str) -> int:
    """Returns the new member's number, which its empty directory gets from `admit`. Founders have lower numbers. A
    repetition changes nothing."""
    members, last = decode_members(txn.own().get(MEMBERS))
    if name in members and members[name].address == address:
        return members[name].number
    if name in members:
        raise CommandError(
            "ALREADY_A_MEMBER", f"{name} is a member already, at {members[name].address or 'no address'}"
        )
    if address in [row.address for row in members.values()]:
        raise CommandError("ADDRESS_TAKEN", f"another member is at {address}")
    if len(members) >= MEMBERS_MAX:
        raise CommandError("TOO_MANY_MEMBERS", f"there are {len(members)} members; the limit is {MEMBERS_MAX}")
    members[name] = MemberRow(last + 1, address)
    txn.own().put(MEMBERS, encode_members(members, last + 1))
    return last + 1


@built_in.command("db.remove_member", quick=True)
def remove_member(txn: CommandTxn, name: str, checked: bytes | None = None) -> None:
    """The member's number is never used again. `checked` is the record of members in which the caller found a running
    majority without this one; nodes of release 0.10 send none."""
    if checked not in (None, txn.own().get(MEMBERS)):
        raise CommandError("MEMBERS_CHANGED", "the members have changed meanwhile")
    members, last = decode_members(txn.own().get(MEMBERS))
    if name not in members:
        raise CommandError("NOT_A_MEMBER", f"there is no member {name}; there are {', '.join(sorted(members))}")
    if len(members) == 1:
        raise CommandError("LAST_MEMBER", f"{name} is the only member")
    del members[name]
    txn.own().put(MEMBERS, encode_members(members, last))


@built_in.command("db.go_on_alone")
def recover_from_survivor(txn: CommandTxn, name: str, sequence: int) -> None:
    """Remove all other members. `sequence` belongs to the survivor's new replica id."""
    members, last = decode_members(txn.own().get(MEMBERS))
    txn.own().put(MEMBERS, encode_members({name: members[name]._replace(sequence=sequence)}, last))


@built_in.command("db.admit", quick=True)
def admit(txn: CommandTxn, name: str, store_id: str) -> int:
    """Bind the empty data directory with the id `store_id` to a member, and return the member's number. `add_member`
    has to come first. From then on, other directories of this member are refused."""
    members, last = decode_members(txn.own().get(MEMBERS))
    row = members.get(name)
    if row is None:
        raise CommandError(
            "NOT_A_MEMBER", f"{name} is no member yet: call add_member({name!r}, …) on one of the others"
        )
    if row.founder or row.store_id not in ("", store_id):
        text = f"{name} is known with another data directory: remove_member({name!r}) first, and add it again"
        raise CommandError("ANOTHER_DIRECTORY", text)
    if not row.store_id:
        members[name] = row._replace(store_id=store_id)
        txn.own().put(MEMBERS, encode_members(members, last))
    return row.number


@built_in.command("db.announce", quick=True)
def announce(txn: CommandTxn, name: str, address: str) -> None:
    members, last = decode_members(txn.own().get(MEMBERS))
    row = members.get(name)
    if row is not None and row.address != address:
        members[name] = row._replace(address=address)
        txn.own().put(MEMBERS, encode_members(members, last))


# --- history and upkeep -----------------------------------------------------------------------------------------------


@built_in.command("db.keep_history", quick=True)
def keep_history(txn: CommandTxn, for_ms: int) -> int:
    """Record all changes of at least the next `for_ms`. Without this command there is no history. `upkeep` deletes what
    exceeds the limits. Returns the revision after which the history is complete."""
    rows = txn.own()
    now_ms = txn.now_ms
    kept = HistoryExtent.decode(rows.get(HISTORY_EXTENT))
    since = kept.since
    if kept.until_ms <= now_ms:
        since = _last_serial(txn)
        rows.clear(HISTORY, HISTORY_END)
    if kept.until_ms < now_ms + for_ms:
        rows.put(HISTORY_EXTENT, HistoryExtent(since, now_ms + for_ms).encode())
    return decode_epochs(rows.get(EPOCHS)).revision_of(since)


def _last_serial(txn: CommandTxn) -> int:
    """The serial of the round before this command's."""
    serial = decode_epochs(txn.own().get(EPOCHS)).serial_of(txn.revision)
    assert serial is not None
    return serial - 1


@built_in.command("db.upkeep")
def upkeep(txn: CommandTxn, name: bytes, old_ms: int | None = None) -> bytes:
    """Delete old outcomes and old history. Outcomes from before `old_ms` are old. Those whose request ids the program
    chose are checked in several calls: `name` is where to continue, and the result is the `name` for the next call."""
    rows = txn.own()
    if old_ms is None:
        old_ms = txn.now_ms - WINDOW_MS
    rows.clear(*outcomes_before(old_ms))
    outcomes = list(rows.scan(max(name, OUTCOMES + NAMED), OUTCOMES_END, limit=NAMED_AT_ONCE))
    for key, value in outcomes:
        if int.from_bytes(value[:8], "big") < old_ms:
            rows.delete(key)
    _trim_history(txn)
    return outcomes[-1][0] + b"\x00" if len(outcomes) == NAMED_AT_ONCE else b""


def _trim_history(txn: CommandTxn) -> None:
    rows = txn.own()
    now_ms = txn.now_ms
    kept = HistoryExtent.decode(rows.get(HISTORY_EXTENT))
    if kept.until_ms <= now_ms:
        rows.clear(HISTORY, HISTORY_END)
        return
    since = _first_kept(txn, kept.since)
    if since > kept.since:
        rows.clear(HISTORY, history_key(since + 1))
        rows.put(HISTORY_EXTENT, HistoryExtent(since, kept.until_ms).encode())


def _first_kept(txn: CommandTxn, since: int) -> int:
    """The serial after which the history should begin. A binary search finds it, because each serial has a row."""
    rows = txn.own()
    last = rows.get(history_key(_last_serial(txn)))
    if last is None:
        return since
    _, written_bytes, _ = decode_history_row(last)
    low = since + 1
    high = _last_serial(txn)
    while low < high:
        middle = (low + high) // 2
        row = rows.get(history_key(middle))
        if row is None:
            low = middle + 1
            continue
        time_ms, until_then, _ = decode_history_row(row)
        if written_bytes - until_then > HISTORY_BYTES_MAX or time_ms < txn.now_ms - HISTORY_MS_MAX:
            low = middle + 1
        else:
            high = middle
    return low - 1
