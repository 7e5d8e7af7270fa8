//! Unsafe recovery: one replica becomes the only voter of its group. Callers decide that the other voters are lost or
//! useless. The host does not check it.
//!
//! - The survivor gets a new replica id, and the old id a tombstone. So members of the old group can never reach it.
//! - All entries of its log become committed. Acknowledged writes that it lacks are lost.
//! - Membership changes in its log become empty entries, since they may name lost voters.
//! - One frame of the log has the whole change, so a crash leaves all of it or nothing.

use super::error::Fatal;
use super::failpoints as points;
use super::guard::{self, Change};
use super::host::Host;
use super::live_entries;
use super::node_of;
use super::out::Reason;
use super::record::{Base, Hard};
use super::responder::Responder;
use super::store::Store;
use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, EntryType};

impl<R: Responder> Host<R> {
    /// Replica `from` becomes `replica`, in a term above its own and above `term_min`. After its log come the change to
    /// one voter and the payloads, all of them committed. The change is durable at the event `recovered`. The inner
    /// error says why it was refused.
    pub fn recover_group(
        &mut self,
        id: u64,
        from: u64,
        replica: u64,
        term_min: u64,
        payloads: Vec<Bytes>,
    ) -> Result<Result<(), String>, Fatal> {
        if let Err(text) = self.may_recover(id, from, replica) {
            return Ok(Err(text));
        }
        // For the reason given in `remove_group`.
        if self.log.has_records() {
            self.flush()?;
        }
        self.failpoints.pass(points::BEFORE_CREATE_RECORD)?;
        let Some(mut old) = self.groups.remove(&id) else { return Ok(Ok(())) };
        self.direct_reads.refuse_all(&mut old, &mut self.out);
        self.out.drop_reads(id, old.reads.drop_all(), Reason::NoLeader, 0);
        for (request, answer) in old.pending.jumped_over(u64::MAX) {
            self.out.unknown::<R>(id, request, answer, "the group was recovered here");
        }
        let store = old.store();
        let term = store.hard.term.max(old.node.raft.term).max(term_min) + 1;
        let conf = ConfState { voters: vec![replica], ..Default::default() };
        let base = Base { conf, ..store.base.clone() };
        let entries = new_log(store, replica, term, payloads).map_err(Fatal::Broken)?;
        let commit = base.index + entries.len() as u64;
        let hard = Hard { term, vote: 0, commit };
        self.tombstones.entry(id).or_default().insert(from);
        self.log.writer().remove(id, from);
        self.log.note(live_entries::Change::Cleared { group: id });
        // The state machine may still lack this snapshot.
        let installed = store.installed.clone();
        self.log.writer().state(id, replica, &base, hard, installed.as_deref());
        self.log.append(id, &entries);
        self.must_flush = true;
        self.after_sync.push((id, "recovered", replica));
        self.add(id, Store::new(replica, base, hard, entries, None), old.delivered).map_err(Fatal::Broken)?;
        if let Some(group) = self.groups.get_mut(&id) {
            group.node.mut_store().installed = installed;
        }
        Ok(Ok(()))
    }

    fn may_recover(&self, id: u64, from: u64, replica: u64) -> Result<(), String> {
        let own = self.options.node_num;
        let Some(group) = self.groups.get(&id) else { return Err(format!("there is no group {id} here")) };
        if group.replica != from {
            return Err(format!("group {id} has replica {} here, not {from}", group.replica));
        }
        if node_of(replica) != own || replica == from {
            return Err(format!("replica {replica} is not a new one of node {own}"));
        }
        if self.tombstones.get(&id).is_some_and(|gone| gone.contains(&replica)) {
            return Err(format!("replica {replica} of group {id} was permanently removed"));
        }
        if group.store().is_blank() {
            return Err(format!("replica {from} of group {id} is empty: it never got a snapshot"));
        }
        Ok(())
    }
}

/// The log of the new replica: the old entries, with membership changes replaced by empty entries, and the new ones.
fn new_log(store: &Store, replica: u64, term: u64, payloads: Vec<Bytes>) -> Result<Vec<Entry>, String> {
    let mut entries: Vec<Entry> = store.range(store.base.index + 1, store.last()).cloned().collect();
    for entry in &mut entries {
        if entry.get_entry_type() != EntryType::EntryNormal {
            entry.set_entry_type(EntryType::EntryNormal);
            entry.data = Bytes::new();
        }
    }
    let change = guard::conf_change(&[Change::Voter(replica)]);
    let data = change.write_to_bytes().map_err(|error| error.to_string())?;
    let mut next = store.last() + 1;
    let mut push = |kind: EntryType, data: Bytes| {
        let mut entry = Entry { index: next, term, data, ..Default::default() };
        entry.set_entry_type(kind);
        entries.push(entry);
        next += 1;
    };
    push(EntryType::EntryConfChangeV2, data.into());
    for payload in payloads {
        push(EntryType::EntryNormal, payload);
    }
    Ok(entries)
}
