"""Network faults at one host. Each leaves two hosts that reach each other and the clients."""

from typing import NamedTuple

from bench.harness.host_cluster import NODE_PORT
from bench.harness.hosts import CLIENT, between, peers_of, sent_by

LARGE = "meta length > 1000"
FLAP_S = 2


class NetworkFault(NamedTuple):
    rules: dict[int, str]  # the packets that each host drops
    flaps: bool = False


def faults_at(host):
    peers = peers_of(host)
    peer, others = peers[0], (*peers, CLIENT)
    return {
        "unplugged": NetworkFault(between(host, *others)),
        "cut-from-peers": NetworkFault(between(host, *peers)),
        "cut-from-one-peer": NetworkFault(between(host, peer)),
        "cut-from-clients": NetworkFault(between(host, CLIENT)),
        "one-way-in": NetworkFault({host: sent_by(*peers)}),
        "one-way-out": NetworkFault(dict.fromkeys(peers, sent_by(host))),
        "blocked-port": NetworkFault({host: f"{sent_by(peer)} tcp dport {NODE_PORT}"}),
        "packet-loss": NetworkFault(between(host, *others, match="numgen random mod 100 < 10")),
        "large-packets-peers": NetworkFault(between(host, *peers, match=LARGE)),
        "large-packets-all": NetworkFault(between(host, *others, match=LARGE)),
        "flapping": NetworkFault(between(host, *others), flaps=True),
    }
