//! Crashes at every failpoint, with power cuts that lose, tear and reorder unsynced writes. Afterwards each term has at
//! most one leader, each index one entry, and no acknowledged entry is lost.

use crate::common::*;
use flotta_native::raft::error::Fatal;
use flotta_native::raft::failpoints;
use flotta_native::raft::guard::Change;
use flotta_native::raft::out::Payload;
use std::collections::{BTreeMap, BTreeSet};

/// What the whole cluster must agree on.
#[derive(Default)]
struct Truth {
    /// (term, payload) by index.
    entries: BTreeMap<u64, (u64, Vec<u8>)>,
    leaders: BTreeMap<u64, u32>,
    acknowledged: BTreeMap<u64, u64>,
    seen: BTreeMap<&'static str, u64>,
}

struct Run {
    cluster: Cluster,
    rng: Rng,
    truth: Truth,
    /// Applied index that a flush of the state machine made durable.
    flushed: BTreeMap<u32, u64>,
    /// Applies already checked, by node.
    checked: BTreeMap<u32, usize>,
    next_request: u64,
}

impl Run {
    fn new(seed: u64) -> Run {
        let cluster = Cluster::new(4, &[1, 2, 3], |options| {
            options.segment_bytes = 8 << 10;
            options.election_ticks = 5;
            options.heartbeat_ticks = 1;
            options.snapshot_timeout_ticks = 30;
        });
        let mut run = Run {
            cluster,
            rng: Rng(seed << 20),
            truth: Truth::default(),
            flushed: (1..=4).map(|node| (node, u64::from(node != 4))).collect(),
            checked: BTreeMap::new(),
            next_request: 1,
        };
        run.cluster.host(4).create_group(GROUP, replica(4), &[]).unwrap().unwrap();
        run.pump(4);
        run
    }

    fn saw(&mut self, what: &'static str) {
        *self.truth.seen.entry(what).or_default() += 1;
    }

    /// Let a node work; a failpoint kills it.
    fn pump(&mut self, node: u32) {
        match self.cluster.pump(node) {
            Ok(()) => self.check(node),
            Err(Fatal::Failpoint(_)) => {
                self.check(node);
                self.saw("failpoints");
                self.die(node);
            }
            Err(other) => panic!("node {node}: {other}"),
        }
    }

    /// Everything a node delivered must be what everybody else delivered.
    fn check(&mut self, node: u32) {
        let from = self.checked.get(&node).copied().unwrap_or(0);
        let state = self.cluster.nodes.get(&node).unwrap();
        for applied in &state.applies[from..] {
            let payload = match &applied.payload {
                Payload::Normal(bytes)
                | Payload::Answered(bytes)
                | Payload::Direct(bytes)
                | Payload::Undecided(bytes, ..) => bytes.to_vec(),
                Payload::Empty => Vec::new(),
                Payload::Conf(conf) => format!("{conf:?}").into_bytes(),
                Payload::Snapshot(_, manifest) => {
                    assert_eq!(&manifest[..], format!("state at {}", applied.index).as_bytes());
                    *self.truth.seen.entry("snapshots").or_default() += 1;
                    continue;
                }
            };
            let entry = (applied.term, payload);
            let known = self.truth.entries.entry(applied.index).or_insert_with(|| entry.clone());
            assert_eq!(*known, entry, "node {node} delivered another entry at {}", applied.index);
            if applied.request != 0 {
                self.truth.acknowledged.insert(applied.request, applied.index);
            }
        }
        self.checked.insert(node, state.applies.len());
        for status in state.host.iter().flat_map(|host| host.status(Some(&[GROUP]))) {
            if status.role == 2 {
                let leader = *self.truth.leaders.entry(status.term).or_insert(node);
                assert_eq!(leader, node, "two leaders in term {}", status.term);
            }
        }
    }

    fn die(&mut self, node: u32) {
        self.cluster.kill(node);
        if self.rng.one_in(2) {
            let report = self.cluster.node(node).disk.crash();
            if report.torn > 0 {
                self.saw("torn");
            }
            if report.lost > 0 {
                self.saw("lost");
            }
        }
        let flushed = self.flushed[&node];
        self.cluster.node(node).applied.insert(GROUP, flushed);
    }

    fn revive(&mut self, node: u32) {
        self.saw("restarts");
        self.cluster.start(node).unwrap_or_else(|error| panic!("node {node} does not start: {error}"));
        if let Some(pending) = self.cluster.host(node).pending_install(GROUP) {
            assert!(pending.index > self.flushed[&node]);
            self.saw("pending installs");
            self.cluster.node(node).applied.insert(GROUP, pending.index);
            self.flushed.insert(node, pending.index);
        }
        // What this node once delivered lies unchanged in its log, however often it was overwritten before.
        let delivered =
            self.cluster.node(node).applies.iter().map(|applied| applied.index).max().unwrap_or(0);
        for entry in self.cluster.host(node).entries(GROUP, 0, delivered) {
            if let Some((term, _)) = self.truth.entries.get(&entry.index) {
                assert_eq!(
                    entry.term, *term,
                    "node {node}: an overwritten tail came back at {}",
                    entry.index
                );
            }
        }
    }

    fn deliver_some(&mut self) {
        let mut wire = std::mem::take(&mut self.cluster.wire);
        for at in (1..wire.len()).rev() {
            if self.rng.one_in(4) {
                let other = self.rng.below(at as u64 + 1) as usize;
                wire.swap(at, other);
            }
        }
        for (from, to, frame) in wire {
            if self.cluster.cut.contains(&(from, to))
                || self.rng.one_in(20)
                || !self.cluster.up().contains(&to)
            {
                continue;
            }
            if self.rng.one_in(8) {
                self.cluster.wire.push((from, to, frame));
                continue;
            }
            let copies = 1 + u32::from(self.rng.one_in(15));
            for _ in 0..copies {
                self.cluster.host(to).step(&frame.clone().into());
            }
            self.pump(to);
        }
    }

    fn disturb(&mut self) {
        let node = 1 + self.rng.below(4) as u32;
        let up = self.cluster.up().contains(&node);
        match self.rng.below(12) {
            0 if up && self.rng.one_in(3) => self.die(node),
            0 | 1 if !up => self.revive(node),
            2 if up => {
                let name = failpoints::ALL[self.rng.below(failpoints::ALL.len() as u64) as usize];
                let hits = 1 + self.rng.below(5);
                self.cluster.host(node).failpoints.arm(name, hits).unwrap();
            }
            3 if self.rng.one_in(3) => {
                let other = 1 + self.rng.below(4) as u32;
                self.cluster.cut =
                    if self.rng.one_in(2) { vec![] } else { vec![(node, other), (other, node)] };
            }
            4 if up => {
                let applied = self.cluster.node(node).applied.get(&GROUP).copied().unwrap_or(0);
                self.flushed.insert(node, applied);
            }
            5 if up && self.rng.one_in(2) => {
                let flushed = self.flushed[&node];
                match self.cluster.host(node).compact(GROUP, flushed) {
                    Ok(()) => self.saw("compactions"),
                    Err(_) => self.die(node),
                }
            }
            6 if up && self.rng.one_in(4) => self.change_membership(node),
            7 if up && self.rng.one_in(8) => {
                let to = 1 + self.rng.below(4) as u32;
                self.cluster.host(node).transfer_leader(GROUP, replica(to));
            }
            8 if self.rng.one_in(20) => {
                for node in self.cluster.up() {
                    self.die(node);
                }
                self.saw("all at once");
            }
            _ => {}
        }
    }

    fn change_membership(&mut self, node: u32) {
        let target = replica(1 + self.rng.below(4) as u32);
        let other = replica(1 + self.rng.below(4) as u32);
        let mut changes = vec![match self.rng.below(3) {
            0 => Change::Learner(target),
            _ => Change::Voter(target),
        }];
        // A voter permanently removed would need a new id; demoting it keeps the test's ids simple.
        if other != target && self.rng.one_in(2) {
            changes.push(Change::Learner(other));
        }
        // A blank replica has no vote, so a group that counts on it may be left without a leader: the rule is
        // learner first, voter when it caught up.
        let caught_up = self.cluster.status(node).matched.get(&target).is_some_and(|matched| *matched > 0);
        if matches!(changes[0], Change::Voter(_)) && !caught_up {
            changes[0] = Change::Learner(target);
        }
        // Never fewer than two voters besides those that change.
        let voters: BTreeSet<u64> = self.cluster.status(node).membership.voters.iter().copied().collect();
        if voters.len() >= 3 || changes.iter().all(|change| matches!(change, Change::Voter(_))) {
            self.next_request += 1;
            self.cluster.host(node).change_membership(GROUP, self.next_request, &changes);
            self.saw("membership changes");
        }
    }

    fn step(&mut self) {
        for node in self.cluster.up() {
            if self.rng.one_in(2) {
                self.cluster.host(node).tick();
            }
            if self.rng.one_in(2) {
                self.next_request += 1;
                let payload = vec![self.next_request as u8; 1 + self.rng.below(600) as usize];
                self.cluster.host(node).propose(vec![(GROUP, self.next_request, payload.into(), None)]);
            }
            self.pump(node);
            if self.cluster.up().contains(&node) {
                self.cluster.build_snapshots(node);
            }
        }
        self.deliver_some();
        self.disturb();
    }

    fn finish(&mut self) {
        self.cluster.cut.clear();
        for node in 1..=4 {
            if !self.cluster.up().contains(&node) {
                self.revive(node);
            }
            self.cluster.host(node).failpoints = Default::default();
        }
        // Hosts keep their own clones of armed points: a restart clears them.
        for node in 1..=4 {
            self.die(node);
            self.revive(node);
        }
        self.cluster.wire.clear();
        for _ in 0..60 {
            self.cluster.tick(1);
            for node in 1..=4 {
                self.check(node);
            }
        }
        let Some(leader) = self.cluster.leader() else {
            let states: Vec<_> = (1..=4).map(|node| self.cluster.status(node)).collect();
            panic!("a healed cluster has no leader: {states:#?}");
        };
        self.next_request += 1;
        let last = self.next_request;
        self.cluster.put(leader, last, b"the end");
        self.cluster.tick(3);
        self.check(leader);
        assert!(self.truth.acknowledged.contains_key(&last), "a healed cluster takes writes");
        let committed = self.cluster.status(leader).committed;
        let members = self.cluster.status(leader).membership;
        for index in self.truth.acknowledged.values() {
            assert!(*index <= committed, "an acknowledged entry is gone");
        }
        for node in (1..=4).filter(|node| members.voters.contains(&replica(*node))) {
            self.check(node);
            assert_eq!(self.cluster.status(node).delivered, committed, "voter {node} did not catch up");
        }
    }
}

#[test]
fn nothing_acknowledged_is_lost_whatever_happens() {
    let seeds: u64 = std::env::var("FLOTTA_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(60);
    let mut seen: BTreeMap<&'static str, u64> = BTreeMap::new();
    // One seed alone, to replay it.
    let only: Option<u64> = std::env::var("FLOTTA_SEED").ok().and_then(|seed| seed.parse().ok());
    for seed in only.map_or(1..=seeds, |seed| seed..=seed) {
        let outcome = std::panic::catch_unwind(|| {
            let mut run = Run::new(seed);
            for _ in 0..700 {
                run.step();
            }
            run.finish();
            run.truth.seen.insert("acknowledged", run.truth.acknowledged.len() as u64);
            run.truth.seen.insert("terms", run.truth.leaders.len() as u64);
            let stats = run.cluster.host(1).log_stats();
            run.truth.seen.insert("removed segments", stats.removed);
            run.truth.seen
        });
        let counts = outcome.unwrap_or_else(|_| panic!("seed {seed} failed"));
        for (what, count) in counts {
            *seen.entry(what).or_default() += count;
        }
    }
    println!("{seen:?}");
    if only.is_some() {
        return;
    }
    for what in [
        "failpoints",
        "torn",
        "lost",
        "restarts",
        "snapshots",
        "pending installs",
        "compactions",
        "membership changes",
        "all at once",
        "acknowledged",
        "terms",
    ] {
        assert!(seen.get(what).is_some_and(|count| *count > 0), "{what} never happened: {seen:?}");
    }
}

#[test]
fn same_seed_gives_the_same_output() {
    let hash = |seed: u64| {
        let mut run = Run::new(seed);
        let mut sum = 0u64;
        for _ in 0..400 {
            run.step();
            for (from, to, frame) in &run.cluster.wire {
                let one = u64::from(crc32c::crc32c(frame)) << 8 | u64::from(from * 16 + to);
                sum = flotta_native::raft::mix(sum ^ one);
            }
        }
        sum
    };
    assert_eq!(hash(3), hash(3));
    assert_ne!(hash(3), hash(4));
}
