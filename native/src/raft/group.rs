//! One replica of a group: the Raft core, its part of the log, and its open requests.

use super::blocked_heartbeats::LeaderSilence;
use super::catch_up::Response;
use super::direct_reads::ReadQueue;
use super::full_followers::DiskState;
use super::mix;
use super::options::Options;
use super::out::{Out, Payload, Reason, RoleChange};
use super::pending::Pending;
use super::reads::Reads;
use super::responder::Responder;
use super::store::{names, sorted, Store};
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, ConfState, Entry, EntryType};
use raft::{Config, ProgressState, RawNode, ReadOnlyOption, SnapshotStatus, StateRole, INVALID_ID};
use slog::{o, Logger};
use std::collections::BTreeMap;

const COMMITTED_BYTES_PER_READY: u64 = 16 << 20;

pub struct Group<R: Responder> {
    pub id: u64,
    pub replica: u64,
    pub node: RawNode<Store>,
    /// The last index that `deliver` or a snapshot has brought. It begins before the first entry of the log.
    pub delivered: u64,
    /// The state machine had entries up to here at the start. Only their membership changes are replayed.
    pub applied_at_open: u64,
    pub pending: Pending<R::Answer>,
    pub responder: R,
    pub reads: Reads,
    pub read_queue: ReadQueue,
    /// The highest index that an answered read waits for.
    pub read_index: u64,
    /// Listed in `Host::dirty`.
    pub dirty: bool,
    /// The newest commit index is not in the log yet. The next frame will have it.
    pub commit_unsaved: bool,
    /// As a leader: the highest commit index that was sent to followers.
    pub sent_commit: u64,
    /// Listed in `Host::unsent_commits`.
    pub is_commit_due: bool,
    /// The last term in which this leader began to send its heartbeats together with the host's other leaders.
    in_step: u64,
    /// The role, the term and the leader that were last reported to the application.
    pub seen: Option<(u8, u64, u64)>,
    /// How often the term or the role has changed. Each time the election timeout is randomised again.
    rolls: u64,
    /// The term and the role of the last draw.
    rolled_for: (u64, u8),
    /// Ticks since the last progress of a snapshot, by receiver.
    snapshot_ages: BTreeMap<u64, u64>,
    /// The last request for a snapshot to the application: (index, replica, tick).
    pub snapshot_requested: Option<(u64, u64, u64)>,
    /// The index of a snapshot that the application has not reported as installed.
    pub installing: Option<u64>,
    /// As a leader: the last response of each follower in this term.
    pub responses: BTreeMap<u64, Response>,
    pub leader_silence: LeaderSilence,
    /// A copy of `Host::disk`.
    pub disk: DiskState,
}

pub fn role_number(role: StateRole) -> u8 {
    match role {
        StateRole::Follower => 0,
        StateRole::Candidate => 1,
        StateRole::Leader => 2,
        StateRole::PreCandidate => 3,
    }
}

impl<R: Responder> Group<R> {
    /// `applied`: the durable applied index of the state machine. It may be above the recovered commit index, since a
    /// new commit index alone causes no sync.
    pub fn open(id: u64, mut store: Store, applied: u64, options: &Options) -> Result<Group<R>, String> {
        let base = store.base.index;
        let last = store.last();
        if applied > last {
            return Err(format!(
                "group {id} has applied {applied}, but its log ends at {last}: the log lost entries"
            ));
        }
        // The state of a first voter at index 1 needs no entries. Without any state (0) the replica waits for a
        // snapshot, and the application drops entries until then.
        if 0 < applied && applied < base && base > 1 && store.installed.is_none() {
            return Err(format!(
                "group {id} has applied {applied}, but its log begins after {base}: state is missing"
            ));
        }
        if applied >= base {
            store.installed = None;
        }
        store.hard.commit = store.hard.commit.max(applied).max(base);
        store.hard.term = store.hard.term.max(store.base.term);
        let replica = store.replica;
        let installing = store.installed.is_some().then_some(base);
        let config = Config {
            id: replica,
            election_tick: options.election_ticks,
            heartbeat_tick: options.heartbeat_ticks,
            applied: base,
            max_size_per_msg: options.message_bytes_max,
            max_inflight_msgs: options.inflight_messages_max,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            max_uncommitted_size: options.uncommitted_bytes_max,
            max_committed_size_per_ready: COMMITTED_BYTES_PER_READY,
            batch_append: true,
            // See `commit_notices`.
            skip_bcast_commit: options.apply_delay_ms > 0,
            ..Default::default()
        };
        // The core's log messages are dropped. The host reports the texts of its panics.
        let logger = Logger::root(slog::Discard, o!());
        let node = RawNode::new(&config, store, &logger).map_err(|error| format!("group {id}: {error}"))?;
        let mut group = Group {
            id,
            replica,
            node,
            delivered: base,
            applied_at_open: applied,
            pending: Pending::default(),
            responder: R::default(),
            reads: Reads::default(),
            read_queue: ReadQueue::default(),
            read_index: 0,
            dirty: false,
            commit_unsaved: false,
            sent_commit: 0,
            is_commit_due: false,
            in_step: 0,
            seen: None,
            rolls: 0,
            rolled_for: (u64::MAX, 0),
            snapshot_ages: BTreeMap::new(),
            snapshot_requested: None,
            installing,
            responses: BTreeMap::new(),
            leader_silence: LeaderSilence::default(),
            disk: DiskState::default(),
        };
        group.roll_election_timeout(options);
        Ok(group)
    }

    pub fn store(&self) -> &Store {
        self.node.store()
    }

    pub fn leader(&self) -> u64 {
        self.node.raft.leader_id
    }

    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Whether this replica and the other voters that `counts` accepts are a quorum.
    pub fn has_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        let is_counted = |voter: &&u64| **voter == self.replica || counts(**voter);
        let has_majority = |voters: &[u64]| voters.iter().filter(is_counted).count() > voters.len() / 2;
        let conf = self.store().conf().1;
        has_majority(&conf.voters) && (conf.voters_outgoing.is_empty() || has_majority(&conf.voters_outgoing))
    }

    /// The host's tick number `tick`. False if only a count has changed.
    ///
    /// With the option `in_step`, all leaders of a host send heartbeats at the same ticks, so that those to one node
    /// share a frame. A new leader begins to count at the next common heartbeat. This needs an
    /// election timeout of more than two heartbeats.
    pub fn tick(&mut self, tick: u64, options: &Options) -> bool {
        let beat = options.heartbeat_ticks as u64;
        let can_align = options.in_step && options.election_ticks > 2 * options.heartbeat_ticks;
        if can_align && self.is_leader() && self.in_step != self.node.raft.term {
            if tick % beat != 0 {
                return false;
            }
            self.in_step = self.node.raft.term;
        }
        self.node.tick()
    }

    /// Like `tick`, but steps down and starts no election, unless no other voter could lead. The replica still stores
    /// entries and votes. Stepping down within a term is what the core does when it loses its quorum.
    pub fn tick_blocked(&mut self, tick: u64, options: &Options) -> bool {
        if self.has_quorum(|_| false) {
            return self.tick(tick, options);
        }
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Follower {
            // A follower refuses votes until its leader has been silent for an election timeout.
            raft.election_elapsed += 1;
            return false;
        }
        raft.become_follower(raft.term, INVALID_ID);
        true
    }

    /// The core draws random election timeouts. They are replaced after every step by ones from the seed, so that a run
    /// in manual mode can be repeated.
    pub fn roll_election_timeout(&mut self, options: &Options) {
        let raft = &mut self.node.raft;
        let key = (raft.term, role_number(raft.state));
        if key != self.rolled_for {
            self.rolled_for = key;
            self.rolls += 1;
        }
        let draw = mix(options.seed ^ mix(self.replica ^ mix(self.id ^ mix(self.rolls))));
        let spread = options.election_ticks as u64;
        raft.set_randomized_election_timeout(options.election_ticks + (draw % spread) as usize);
    }

    pub fn note_role(&mut self, out: &mut Out<R::Answer>) {
        let raft = &self.node.raft;
        let now = (role_number(raft.state), raft.term, raft.leader_id);
        if self.seen == Some(now) {
            return;
        }
        if self.seen.is_some_and(|(_, term, leader)| (term, leader) != (now.1, now.2)) {
            out.drop_reads(self.id, self.reads.drop_all(), Reason::NoLeader, now.2);
        }
        self.seen = Some(now);
        if !self.is_leader() {
            self.responder = R::default();
            self.responses.clear();
        }
        out.roles.push(RoleChange { group: self.id, role: now.0, term: now.1, leader: now.2 });
    }

    /// Give a committed entry to the application. Membership changes take effect here.
    pub fn deliver(&mut self, entry: Entry, out: &mut Out<R::Answer>) -> Result<(), String> {
        let group = self.id;
        let index = entry.index;
        let term = entry.term;
        if index != self.delivered + 1 {
            return Err(format!("group {group}: entry {index} delivered after {}", self.delivered));
        }
        let payload = match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => Payload::Empty,
            EntryType::EntryNormal => Payload::Normal(entry.data.clone()),
            kind => Payload::Conf(self.change_conf(kind, &entry)?),
        };
        self.delivered = index;
        let (request, answer) =
            self.pending.committed(index, term, |lost, answer| out.lost::<R>(group, lost, answer));
        let (request, payload, answer) = match (payload, answer) {
            (Payload::Normal(data), Some(answer)) => R::committed(answer, request, data),
            (payload, answer) => (request, payload, answer),
        };
        out.answers.extend(answer);
        if index > self.applied_at_open {
            // Entries whose clients have their answers may be delayed.
            let is_answered = matches!(payload, Payload::Answered(_) | Payload::Direct(_));
            if (self.is_leader() && !is_answered) || index <= self.read_index {
                out.want(group);
            }
            out.apply(super::out::Applied { group, index, term, request, payload });
        }
        Ok(())
    }

    fn change_conf(&mut self, kind: EntryType, entry: &Entry) -> Result<ConfState, String> {
        // Only this form is ever proposed. An empty one ends a joint change.
        let mut change = ConfChangeV2::default();
        if kind != EntryType::EntryConfChangeV2 || change.merge_from_bytes(&entry.data).is_err() {
            return Err(format!(
                "group {}: the membership change at {} cannot be read",
                self.id, entry.index
            ));
        }
        let conf = self.node.apply_conf_change(&change).map_err(|error| {
            format!("group {}: the membership change at {} cannot be applied: {error}", self.id, entry.index)
        })?;
        let conf = sorted(conf);
        self.responses.retain(|replica, _| names(&conf, *replica));
        self.node.mut_store().conf_applied(entry.index, conf.clone());
        Ok(conf)
    }

    /// Ask the application for the snapshot that a follower needs. The same request is repeated after an election
    /// timeout.
    pub fn note_snapshot_request(&mut self, tick: u64, options: &Options, out: &mut Out<R::Answer>) {
        let Some((index, to)) = self.node.store().wanted.take() else { return };
        let again = options.election_ticks as u64;
        if let Some((at, replica, since)) = self.snapshot_requested {
            if (at, replica) == (index, to) && tick < since + again {
                return;
            }
        }
        self.snapshot_requested = Some((index, to, tick));
        out.snapshots_wanted.push((self.id, index, to));
    }

    /// At each tick: give up snapshots without progress, since the core would wait for them forever. True if there
    /// was one.
    pub fn age_snapshots(&mut self, timeout_ticks: u64) -> bool {
        if !self.is_leader() {
            self.snapshot_ages.clear();
            return false;
        }
        let mut given_up = false;
        let sent: Vec<u64> = self
            .node
            .raft
            .prs()
            .iter()
            .filter(|(_, progress)| progress.state == ProgressState::Snapshot)
            .map(|(replica, _)| *replica)
            .collect();
        self.snapshot_ages.retain(|replica, _| sent.contains(replica));
        for replica in sent {
            let age = self.snapshot_ages.entry(replica).or_default();
            *age += 1;
            if *age > timeout_ticks {
                self.snapshot_ages.remove(&replica);
                self.node.report_snapshot(replica, SnapshotStatus::Failure);
                given_up = true;
            }
        }
        given_up
    }

    /// The snapshot is still being sent: its timeout begins again.
    pub fn snapshot_progress(&mut self, replica: u64) {
        self.snapshot_ages.insert(replica, 0);
    }
}
