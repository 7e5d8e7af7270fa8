"""The members of a database and their addresses.

The database has its members on record, and the addresses of those that were added later. An address in the program's
`peers` takes precedence. Before the state begins, `peers` applies, and for a new node also the members that another
node has on record.
"""

from __future__ import annotations

from collections.abc import Mapping

from flotta_consensus.api import Members, node_of
from flotta_replica.machine import Machine
from flotta_replica.node.group import Founders
from flotta_replica.node.member_changes import MemberTargets
from flotta_runtime.config.addresses import check_address, check_id, split_address
from flotta_runtime.network.listening import all_interfaces, is_own_ip
from flotta_runtime.security.loopback import is_loopback

from flotta_embedded.database.commands.built_in_commands import MEMBERS_MAX
from flotta_embedded.database.layout import MEMBERS, MemberRow, decode_members


class MemberList:
    """The members of a database, and their addresses. Implements `flotta_replica.node.group.Addresses`."""

    def __init__(self, founders: Founders) -> None:
        self._peers: Mapping[str, str] = dict(founders.members)
        self._machine: Machine | None = None
        self._row: bytes | None = None
        self._members: dict[str, MemberRow] = {
            name: MemberRow(number, address, founder=True)
            for number, (name, address) in enumerate(founders.members, start=1)
        }
        self._names = {row.number: name for name, row in self._members.items()}
        self._removed: dict[int, MemberRow] = {}  # by number; the group still needs their votes for a while

    def attach(self, machine: Machine) -> None:
        """The members on record count from now on."""
        self._machine = machine

    @property
    def is_on_record(self) -> bool:
        """Whether this node's state names the members."""
        return self._machine is not None and self._machine.kept_row(MEMBERS) is not None

    def learn(self, row: bytes) -> None:
        """Take over the members that another node has on record. They count until this node's own state names some."""
        self._members, _ = decode_members(row)
        self._names = {member.number: name for name, member in self._members.items()}

    def rows(self) -> Mapping[str, MemberRow]:
        if self._machine is not None:
            row = self._machine.kept_row(MEMBERS)
            if row is not None and row is not self._row:
                before = self._members
                self._row = row
                self._members, _ = decode_members(row)
                self._removed |= {before[name].number: before[name] for name in before.keys() - self._members.keys()}
                # Earlier numbers stay, because some peers may still use them.
                self._names |= {member.number: name for name, member in self._members.items()}
        return self._members

    def address(self, node_num: int) -> str | None:
        name = self.name(node_num)
        row = self._members.get(name) or self._removed.get(node_num)
        if row is None or row.number != node_num:
            return None
        return self._peers.get(name) or row.address or None

    def name(self, node_num: int) -> str:
        self.rows()
        return self._names.get(node_num, "")

    def wanted(self, members: Members) -> MemberTargets:
        """The changes that turn `members`, which the Raft group has now, into the members on record. A new member joins
        once its data directory was admitted."""
        rows = self.rows().values()
        numbers = {row.number for row in rows}
        there = sorted(row.replica for row in rows if row.founder or row.store_id)
        going = [replica for replica in (*members.voters, *members.learners) if node_of(replica) not in numbers]
        coming = [replica for replica in there if replica not in members.voters]
        return MemberTargets(going, coming)


def checked_peers(node: str, peers: Mapping[str, str] | None, listen: str) -> dict[str, str]:
    """The `peers` of a program, if they are valid. ValueError says what is wrong with them."""
    check_id(node)
    if listen:
        check_address(listen, port_min=0)
    if peers is None:
        if listen:
            raise ValueError(f"listen: name this node's address in `peers` too, as in {{{node!r}: {listen!r}}}")
        return {node: ""}
    if node not in peers:
        raise ValueError(
            f"peers does not name this node, {node!r}; it names {', '.join(map(repr, peers)) or 'no node'}"
        )
    if len(peers) > MEMBERS_MAX:
        raise ValueError(f"peers names {len(peers)} nodes; the limit is {MEMBERS_MAX}")
    for name, address in peers.items():
        check_id(name)
        check_address(address)
    if len(set(peers.values())) < len(peers):
        raise ValueError("peers has the same address twice")
    return dict(peers)


def port_to_bind(address: str) -> str:
    """The node's own address, if it is one of this machine. Otherwise all interfaces: behind NAT no interface has the
    address, and a name may resolve differently here than at the other nodes, as Debian's 127.0.1.1 does."""
    if not address:
        return ""
    host, _ = split_address(address)
    return address if is_loopback(host) or is_own_ip(host) else all_interfaces(address)


def founder_rows(founders: Founders) -> dict[str, MemberRow]:
    """The record of the founders. It must be the same on all of them, so it has no addresses: each may know the others
    by different ones."""
    return {name: MemberRow(number, "", founder=True) for number, (name, _) in enumerate(founders.members, start=1)}
