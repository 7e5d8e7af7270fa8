//! A host whose application is blocked leads no group that another voter could lead, but still counts for quorums.

use crate::common::*;

const ELECTION_TICKS: u32 = 10;

fn tick_with_blocked(cluster: &mut Cluster, blocked: &[u32], ticks: u32) {
    for _ in 0..ticks {
        for node in cluster.up() {
            if blocked.contains(&node) {
                cluster.host(node).tick_blocked();
            } else {
                cluster.host(node).tick();
            }
        }
        cluster.settle();
    }
}

#[test]
fn blocked_replicas_elect_the_healthy_one_and_store_its_entries() {
    let (mut cluster, leader) = trio();
    let [follower, healthy] = others(leader);
    tick_with_blocked(&mut cluster, &[leader, follower], 4 * ELECTION_TICKS);
    assert_eq!(cluster.leader(), Some(healthy));
    cluster.put(healthy, 1, b"value");
    tick_with_blocked(&mut cluster, &[leader, follower], 2);
    assert_eq!(cluster.committed(healthy), [1]);
}

#[test]
fn no_replica_leads_until_one_is_unblocked() {
    let (mut cluster, leader) = trio();
    tick_with_blocked(&mut cluster, &[1, 2, 3], 4 * ELECTION_TICKS);
    assert_eq!(cluster.leader(), None);
    tick_with_blocked(&mut cluster, &others(leader), 4 * ELECTION_TICKS);
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn only_voter_keeps_leading() {
    let mut cluster = Cluster::new(1, &[1], |_| ());
    cluster.elect();
    tick_with_blocked(&mut cluster, &[1], 4 * ELECTION_TICKS);
    assert_eq!(cluster.leader(), Some(1));
}
