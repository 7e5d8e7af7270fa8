//! Appends proposals to the logs of groups that are led here. Most come from the application. Writes may come from
//! gateways directly.

use super::group::Group;
use super::host::Host;
use super::out::Reason;
use crate::fast_path::answers::{Answer, ClientCall};
use crate::fast_path::log_tail::LogTail;
use crate::fast_path::puts::without_values;
use crate::fast_path::ticket::Ticket;
use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use std::collections::BTreeMap;

/// A proposal: group, request id, payload, and the client's call if the host may answer it.
pub type Proposal = (u64, u64, Bytes, Option<ClientCall>);

/// A write that came from a gateway directly. If it is not admitted, the application gets its `operation`.
pub struct PlainPut {
    pub group: u64,
    pub payload: Bytes,
    pub asked: ClientCall,
    /// The request as it came, in a frame of its own.
    pub operation: Bytes,
    pub ticket: Ticket,
    /// Whether the result is certain, as far as the checks so far show. Otherwise the write is undecided.
    pub is_certain: bool,
}

/// If the outbox has more than this, the application cannot keep up. It then gets the puts, so that their clients wait
/// for it.
const BEHIND_BYTES: u64 = 8 << 20;
/// The same in entries. Reads wait for all of them, and each can cost a disk read if a table exceeds the memory.
const BEHIND_ENTRIES: usize = 1_000;

/// A `Proposal` within its group.
type Proposed = (u64, Bytes, Option<ClientCall>);

impl Host {
    pub fn propose(&mut self, proposals: Vec<Proposal>) {
        let mut by_group: BTreeMap<u64, Vec<Proposed>> = BTreeMap::new();
        for (group, request, payload, asked) in proposals {
            by_group.entry(group).or_default().push((request, payload, asked));
        }
        for (id, proposals) in by_group {
            let Some(group) = self.groups.get_mut(&id) else {
                for (request, ..) in proposals {
                    self.out.drop_one(id, request, Reason::UnknownGroup, 0);
                }
                continue;
            };
            let dropped = propose_to(group, proposals, self.options.uncommitted_bytes_max as usize);
            for (request, reason) in dropped {
                self.out.drop_one(id, request, reason, group.leader());
            }
            self.touch(id);
        }
    }

    /// Propose writes of gateways. After the commit, the host answers those whose result is certain.
    pub fn propose_plain(&mut self, puts: Vec<PlainPut>) {
        let mut by_group: BTreeMap<u64, Vec<PlainPut>> = BTreeMap::new();
        for put in puts {
            by_group.entry(put.group).or_default().push(put);
        }
        let is_behind = self.backlog_bytes > BEHIND_BYTES || self.backlog_entries > BEHIND_ENTRIES;
        for (id, puts) in by_group {
            let refused = match self.groups.get_mut(&id).filter(|_| !is_behind) {
                Some(group) => propose_plain_to(group, puts, self.options.uncommitted_bytes_max as usize),
                None => puts,
            };
            let back =
                refused.into_iter().map(|put| Answer::request(put.asked.plan.link, put.operation.to_vec()));
            self.out.answers.extend(back);
            self.touch(id);
        }
    }
}

/// Propose the writes for which there is room, unless the shard may have changed, and return the others.
fn propose_plain_to(group: &mut Group, puts: Vec<PlainPut>, uncommitted_max: usize) -> Vec<PlainPut> {
    if !group.is_leader() || group.node.raft.lead_transferee.is_some() {
        return puts;
    }
    group.log_tail.begin(group.node.raft.term, group.node.raft.raft_log.last_index());
    let mut room = uncommitted_max.saturating_sub(group.node.raft.uncommitted_size());
    let (mut admitted, mut refused) = (Vec::with_capacity(puts.len()), Vec::new());
    for mut put in puts {
        let (tail, plan) = (&mut group.log_tail, &put.asked.plan);
        let fits = put.payload.len() <= room;
        put.is_certain = put.is_certain && fits && tail.admit(&put.payload, plan);
        if put.is_certain || (fits && tail.admit_undecided(&put.payload, plan)) {
            room -= put.payload.len();
            admitted.push(put);
        } else {
            refused.push(put);
        }
    }
    if admitted.is_empty() {
        return refused;
    }
    let entries = admitted.iter().map(|put| Entry { data: put.payload.clone(), ..Default::default() });
    let mut message = Message { from: group.replica, ..Default::default() };
    message.set_msg_type(MessageType::MsgPropose);
    message.set_entries(entries.collect::<Vec<_>>().into());
    if group.node.raft.step(message).is_err() {
        group.log_tail = LogTail::default(); // it already counts the puts
        refused.extend(admitted);
        return refused;
    }
    let (last, term) = (group.node.raft.raft_log.last_index(), group.node.raft.term);
    for (index, put) in (last + 1 - admitted.len() as u64..).zip(admitted) {
        let answer = group.log_tail.append_admitted(&put.payload, &put.asked);
        let undecided = (!put.is_certain).then(|| without_values(&put.operation));
        group.pending.proposed(
            index,
            term,
            0,
            Some(Answer { ticket: Some(put.ticket), undecided, ..answer }),
        );
    }
    refused
}

/// Propose all that fit into the limit of uncommitted bytes, and return the others. A long proposal is left out, and
/// shorter ones after it may still fit. The core would refuse all together.
fn propose_to(group: &mut Group, proposals: Vec<Proposed>, uncommitted_max: usize) -> Vec<(u64, Reason)> {
    if !group.is_leader() || group.node.raft.lead_transferee.is_some() {
        return proposals.into_iter().map(|(request, ..)| (request, Reason::NotLeader)).collect();
    }
    let mut room = uncommitted_max.saturating_sub(group.node.raft.uncommitted_size());
    let mut dropped = Vec::new();
    let mut requests = Vec::with_capacity(proposals.len());
    let mut entries = Vec::with_capacity(proposals.len());
    let empty = group.node.raft.uncommitted_size() == 0;
    for (request, payload, asked) in proposals {
        // If no entry is uncommitted, one of any length is allowed, or a large one could never be proposed.
        if payload.len() > room && !(empty && entries.is_empty()) {
            dropped.push((request, Reason::Overloaded));
            continue;
        }
        room = room.saturating_sub(payload.len());
        requests.push((request, payload.clone(), asked));
        entries.push(Entry { data: payload, ..Default::default() });
    }
    if entries.is_empty() {
        return dropped;
    }
    let mut message = Message { from: group.replica, ..Default::default() };
    message.set_msg_type(MessageType::MsgPropose);
    message.set_entries(entries.into());
    group.log_tail.begin(group.node.raft.term, group.node.raft.raft_log.last_index());
    if group.node.raft.step(message).is_err() {
        dropped.extend(requests.into_iter().map(|(request, ..)| (request, Reason::Overloaded)));
        return dropped;
    }
    let (last, term) = (group.node.raft.raft_log.last_index(), group.node.raft.term);
    let first = last + 1 - requests.len() as u64;
    for (index, (request, payload, asked)) in (first..).zip(requests) {
        let answer = group.log_tail.append(&payload, asked.as_ref());
        group.pending.proposed(index, term, request, answer);
    }
    dropped
}
