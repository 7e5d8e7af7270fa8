//! The host: all replicas of a node over one log.
//!
//! Commands change groups (`commands`, `proposals`). Rounds make the results durable and send them (`round`). After a
//! `Fatal` error the host does nothing more.

use super::blocked_heartbeats::Arrivals;
use super::catch_up::FollowerStatus;
use super::direct_reads::DirectReads;
use super::error::{Fatal, OpenError};
use super::failpoints::Failpoints;
use super::files::Files;
use super::full_followers::DiskState;
use super::group::{role_number, Group};
use super::log::{Checkpoint, Log, LogStats, Opened};
use super::needed_segments::NeededSegments;
use super::options::Options;
use super::out::Out;
use super::record::{Base, Hard, Writer};
use super::recover::Replayed;
use super::responder::Responder;
use super::store::Store;
use super::sync_times::SyncTimes;
use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry};
use raft::ProgressState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

pub struct Host<R: Responder> {
    pub options: Options,
    pub(super) groups: BTreeMap<u64, Group<R>>,
    /// The removed replicas of each group. They are never created again.
    pub(super) tombstones: BTreeMap<u64, BTreeSet<u64>>,
    pub(super) log: Log,
    pub(super) out: Out<R::Answer>,
    /// Groups that the next round must look at.
    pub(super) dirty: Vec<u64>,
    /// Events that are reported once the next frame is durable.
    pub(super) after_sync: Vec<(u64, &'static str, u64)>,
    /// The next round must write a frame, even if no group needs one.
    pub(super) must_flush: bool,
    pub(super) commits_unsaved: Vec<u64>,
    /// Groups led here whose followers may not know the newest commit index (`commit_notices`).
    pub(super) unsent_commits: Vec<u64>,
    pub(super) commits_due_at: Option<Instant>,
    pub(super) direct_reads: DirectReads<R>,
    pub(super) incarnation: u64,
    pub(super) ticks: u64,
    pub(super) arrivals: Arrivals,
    pub(super) disk: DiskState,
    /// Bytes in the outbox that the application has not polled yet.
    pub backlog_bytes: u64,
    /// The entries of that output that are due to be applied.
    pub backlog_entries: usize,
    pub failpoints: Failpoints,
}

/// The states of all groups, for the checkpoint at the beginning of a segment.
pub(super) struct States<'a, R: Responder> {
    pub node_num: u32,
    pub incarnation: u64,
    pub groups: &'a BTreeMap<u64, Group<R>>,
    pub tombstones: &'a BTreeMap<u64, BTreeSet<u64>>,
}

impl<R: Responder> Checkpoint for States<'_, R> {
    fn write(&self, writer: &mut Writer<'_>) {
        writer.checkpoint(self.node_num, self.incarnation);
        for (group, replicas) in self.tombstones {
            for replica in replicas {
                writer.tombstone(*group, *replica);
            }
        }
        for (id, group) in self.groups {
            let store = group.store();
            writer.state(*id, group.replica, &store.base, store.hard, store.installed.as_deref());
        }
    }

    fn store(&self, group: u64) -> Option<&Store> {
        self.groups.get(&group).map(Group::store)
    }

    fn live_bytes(&self) -> u64 {
        self.groups.values().map(|group| group.store().bytes()).sum()
    }
}

/// The members of a group. `voters_outgoing`: the old voters during a joint change. One that becomes a learner is in
/// `learners` only after the change.
#[cfg_attr(feature = "python", pyo3::pyclass(frozen, eq, get_all, module = "flotta_native"))]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    pub voters_outgoing: Vec<u64>,
}

impl From<ConfState> for Membership {
    fn from(ConfState { voters, learners, voters_outgoing, .. }: ConfState) -> Self {
        Membership { voters, learners, voters_outgoing }
    }
}

#[cfg_attr(feature = "python", pyo3::pyclass(frozen, get_all, module = "flotta_native"))]
#[derive(Debug, Clone, Default)]
pub struct GroupStatus {
    pub group: u64,
    pub replica: u64,
    pub role: u8,
    pub term: u64,
    pub vote: u64,
    pub leader: u64,
    pub committed: u64,
    pub delivered: u64,
    pub first_index: u64,
    pub last_index: u64,
    pub last_term: u64,
    pub log_bytes: u64,
    pub spill_first_index: u64,
    pub spill_bytes: u64,
    pub membership: Membership,
    pub matched: BTreeMap<u64, u64>,
    pub pending_snapshot: BTreeMap<u64, u64>,
    pub recent_active: BTreeMap<u64, bool>,
    pub followers: BTreeMap<u64, FollowerStatus>,
}

/// A snapshot that the log has accepted, but the state machine may still lack.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingInstall {
    pub index: u64,
    pub term: u64,
    pub conf: ConfState,
    pub manifest: Bytes,
}

impl<R: Responder> Host<R> {
    pub fn open(
        options: Options,
        files: Arc<dyn Files>,
        applied: &BTreeMap<u64, u64>,
        failpoints: Failpoints,
    ) -> Result<Host<R>, OpenError> {
        options.check()?;
        let Opened { log, groups, tombstones, node_num, incarnation } =
            Log::open(files, &options, options.seed, failpoints.clone())?;
        if let Some(other) = node_num.filter(|other| *other != options.node_num) {
            let text = format!("node_num is {}, but this log belongs to node {other}", options.node_num);
            return Err(OpenError::Invalid(text));
        }
        for (group, index) in applied {
            if *index > 1 && !groups.contains_key(group) && !tombstones.contains_key(group) {
                let text =
                    format!("applied: group {group} has applied {index}, but the log does not know it");
                return Err(OpenError::Invalid(text));
            }
        }
        let mut host = Host {
            options,
            groups: BTreeMap::new(),
            tombstones,
            log,
            out: Out::default(),
            dirty: Vec::new(),
            after_sync: Vec::new(),
            must_flush: true,
            commits_unsaved: Vec::new(),
            unsent_commits: Vec::new(),
            commits_due_at: None,
            direct_reads: DirectReads::default(),
            incarnation,
            ticks: 0,
            arrivals: Arrivals::default(),
            disk: DiskState::default(),
            backlog_bytes: 0,
            backlog_entries: 0,
            failpoints,
        };
        for (id, replayed) in groups {
            let store = store_of(replayed);
            host.add(id, store, applied.get(&id).copied().unwrap_or(0))
                .map_err(|text| OpenError::Invalid(format!("applied: {text}")))?;
        }
        // The number of the new incarnation is durable before any message carries it.
        let node_num = host.options.node_num;
        let incarnation = host.incarnation;
        host.log.writer().boot(node_num, incarnation);
        host.flush()?;
        host.must_flush = false;
        // Replay membership changes, until the core's applied index is that of the state machine.
        while host.round(&mut |_| ())? {}
        Ok(host)
    }

    pub(super) fn add(&mut self, id: u64, store: Store, applied: u64) -> Result<(), String> {
        let mut group = Group::open(id, store, applied, &self.options)?;
        group.disk = self.disk;
        self.groups.insert(id, group);
        self.touch(id);
        Ok(())
    }

    /// Have the next round look at a group. Call this after each change of its Raft core.
    pub(super) fn touch(&mut self, id: u64) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.roll_election_timeout(&self.options);
            if !group.dirty {
                group.dirty = true;
                self.dirty.push(id);
            }
        }
    }

    pub(super) fn flush(&mut self) -> Result<(), Fatal> {
        for id in std::mem::take(&mut self.commits_unsaved) {
            if let Some(group) = self.groups.get_mut(&id) {
                group.commit_unsaved = false;
                let hard = group.store().hard;
                self.log.writer().hard(id, hard);
            }
        }
        let states = States {
            node_num: self.options.node_num,
            incarnation: self.incarnation,
            groups: &self.groups,
            tombstones: &self.tombstones,
        };
        if self.log.flush(&states)? {
            self.out.compactions_wanted.extend(self.log.pinning());
        }
        Ok(())
    }

    /// Write the commit indexes that are not in the log yet, before the host ends in order.
    pub fn close(&mut self) -> Result<(), Fatal> {
        if self.log.has_records() || !self.commits_unsaved.is_empty() {
            self.flush()?;
        }
        Ok(())
    }

    pub fn out(&mut self) -> &mut Out<R::Answer> {
        &mut self.out
    }

    pub fn group_ids(&self) -> Vec<u64> {
        self.groups.keys().copied().collect()
    }

    pub fn tombstones(&self) -> BTreeMap<u64, Vec<u64>> {
        self.tombstones.iter().map(|(group, replicas)| (*group, replicas.iter().copied().collect())).collect()
    }

    pub fn sync_times(&self) -> Arc<SyncTimes> {
        self.log.sync_times().clone()
    }

    pub fn needed_segments(&self) -> Arc<NeededSegments> {
        self.log.needed_segments().clone()
    }

    pub fn log_stats(&self) -> LogStats {
        self.log.stats()
    }

    pub fn status(&self, wanted: Option<&[u64]>) -> Vec<GroupStatus> {
        let status = |group| status_of(group, self.ticks, &self.options);
        match wanted {
            None => self.groups.values().map(status).collect(),
            Some(ids) => ids.iter().filter_map(|id| self.groups.get(id)).map(status).collect(),
        }
    }

    pub fn pending_install(&self, group: u64) -> Option<PendingInstall> {
        let store = self.groups.get(&group)?.store();
        let Base { index, term, conf } = store.base.clone();
        store.installed.clone().map(|manifest| PendingInstall { index, term, conf, manifest })
    }

    /// The entries of `low..=high` that the log has.
    pub fn entries(&self, group: u64, low: u64, high: u64) -> Vec<Entry> {
        self.groups
            .get(&group)
            .map_or_else(Vec::new, |group| group.store().range(low, high).cloned().collect())
    }
}

fn store_of(replayed: Replayed) -> Store {
    let Replayed { replica, base, hard, installed, entries } = replayed;
    Store::new(replica, base, hard, entries.into_values().collect(), installed.map(Bytes::from))
}

/// The state of a group's first voters: index 1, term 1. So the log lacks entry 1, and each replica that joins later
/// gets a snapshot, which contains the members.
pub(super) fn first_state(voters: &[u64]) -> (Base, Hard) {
    let conf = super::store::sorted(ConfState { voters: voters.to_vec(), ..Default::default() });
    (Base { index: 1, term: 1, conf }, Hard { term: 1, vote: 0, commit: 1 })
}

fn status_of<R: Responder>(group: &Group<R>, tick: u64, options: &Options) -> GroupStatus {
    let raft = &group.node.raft;
    let store = group.store();
    let mut status = GroupStatus {
        group: group.id,
        replica: group.replica,
        role: role_number(raft.state),
        term: raft.term,
        vote: raft.vote,
        leader: raft.leader_id,
        committed: raft.raft_log.committed,
        delivered: group.delivered,
        first_index: store.base.index + 1,
        last_index: raft.raft_log.last_index(),
        last_term: raft.raft_log.last_term(),
        log_bytes: store.bytes(),
        spill_first_index: store.floor() + 1,
        spill_bytes: store.spill.bytes(),
        membership: store.conf().1.clone().into(),
        ..Default::default()
    };
    if group.is_leader() {
        status.followers = group.followers(tick, options);
        for (replica, progress) in raft.prs().iter() {
            status.matched.insert(*replica, progress.matched);
            // The core clears its flag at each check of the quorum, also for a follower that has just responded.
            let is_active = progress.recent_active || group.has_responded_lately(*replica, tick, options);
            status.recent_active.insert(*replica, *replica == group.replica || is_active);
            if progress.state == ProgressState::Snapshot {
                status.pending_snapshot.insert(*replica, progress.pending_snapshot);
            }
        }
    }
    status
}
