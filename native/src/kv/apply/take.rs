//! `kv.take@1`: moves markers of one queue, and grants jobs to consumers. The leader has chosen the moves. Other
//! entries may have come since, so each move is checked again, and is skipped if it no longer holds.
//!
//! Invariants:
//! - A marker moves only if it is unchanged, and none of the move's keys is locked.
//! - A job goes only to a consumer with a live lease, and is taken only from one without.
//! - A request id is recorded only with jobs, and in the format of `kv.txn`.

use super::draft::{Change, Draft, Row};
use super::locks::Footprint;
use super::txn::{DONE, SHARD_MOVED};
use super::{Outcome, Result, Run};
use crate::kv::entry::blake2b;
use crate::limits::READ_AT_ONCE;
use crate::proto::{bytes_in, bytes_of, number_in};
use crate::schema::{job_grant, marker_move, take_entry};

/// The fields of a `MarkerMove` with keys that it may write.
const WRITTEN: [u64; 4] =
    [marker_move::SOURCE, marker_move::TARGET, marker_move::DEDUP_TO_FREE, marker_move::POINTER];

fn keys_in<const N: usize>(step: &[u8], fields: [u64; N]) -> impl Iterator<Item = &[u8]> {
    fields.into_iter().map(move |field| bytes_in(step, field)).filter(|key| !key.is_empty())
}

impl Run<'_> {
    /// `DONE` has the ids of a grant's jobs, and their token as its revision.
    pub(super) fn take(&mut self, entry: &[u8]) -> Result<Vec<Option<Outcome>>> {
        let grants: Vec<_> = bytes_of(entry, take_entry::GRANTS).collect();
        if !self.shard.owns(bytes_in(entry, take_entry::PREFIX)) {
            return Ok(grants.iter().map(|_| Some(self.outcome(SHARD_MOVED, Vec::new()))).collect());
        }
        if self.ledger.has_open_parts() {
            self.need_stored_locks()?; // once a grant is recorded, the entry can no longer be put off
        }
        // The key of the record names the queue and the consumer.
        let fingerprint = blake2b(b"", [&4u64.to_be_bytes()[..], b"take"]);
        let leases = || grants.iter().map(|grant| bytes_in(grant, job_grant::LEASE));
        let request_ids = grants.iter().map(|grant| bytes_in(grant, job_grant::REQUEST_ID));
        let ids = leases().zip(request_ids).map(|(lease, id)| self.request_id(lease, id, &fingerprint));
        let ids: Vec<_> = ids.collect::<Result<_>>()?;
        let upkeep = || bytes_of(entry, take_entry::UPKEEP);
        let moves = upkeep().chain(grants.iter().flat_map(|grant| bytes_of(grant, job_grant::MOVES)));
        let keys = self.stored_keys(leases().chain(moves.flat_map(|step| keys_in(step, WRITTEN))));
        let mut draft = Draft::with_capacity(keys.len());
        self.prefetch(keys, ids.iter().flatten(), READ_AT_ONCE)?;

        for step in upkeep() {
            self.move_marker(&mut draft, step)?;
        }
        let mut outcomes = Vec::with_capacity(grants.len());
        let mut recorded = Vec::new();
        for (grant, id) in grants.iter().zip(&ids) {
            let mut outcome = self.earlier_outcome(id.as_ref())?;
            if outcome.is_none() {
                outcome = self.grant(&mut draft, grant)?;
                if let (Some(id), Some(outcome)) = (id, &outcome) {
                    self.record(Some(id), outcome)?;
                    recorded.push(id.indexed_key.as_slice());
                }
            }
            outcomes.push(outcome);
        }
        let changes = draft.into_changes().into_iter().filter(Change::is_visible).collect();
        self.store(changes, b"", &recorded);
        Ok(outcomes)
    }

    fn grant<'a>(&mut self, draft: &mut Draft<'a>, grant: &'a [u8]) -> Result<Option<Outcome>> {
        let lease = bytes_in(grant, job_grant::LEASE);
        if self.live(draft, lease)?.is_none()
            || self.is_blocked(|| Footprint::of_keys([lease], []), self.now_ms)?
        {
            return Ok(None);
        }
        let mut job_ids = Vec::new();
        for step in bytes_of(grant, job_grant::MOVES) {
            if self.move_marker(draft, step)? {
                job_ids.extend_from_slice(bytes_in(step, marker_move::JOB_ID));
            }
        }
        Ok((!job_ids.is_empty()).then(|| self.outcome(DONE, job_ids)))
    }

    /// Returns whether the move was made.
    fn move_marker<'a>(&mut self, draft: &mut Draft<'a>, step: &'a [u8]) -> Result<bool> {
        let field = |number| bytes_in(step, number);
        let source = field(marker_move::SOURCE);
        let target = field(marker_move::TARGET);
        let version = Some(number_in(step, marker_move::VERSION)).filter(|version| *version != 0);
        if self.live(draft, source)?.map(|row| row.head.version) != Some(version.unwrap_or(self.revision())) {
            return Ok(false);
        }
        let must_be_absent = field(marker_move::MUST_BE_ABSENT);
        if !must_be_absent.is_empty() && self.live(draft, must_be_absent)?.is_some() {
            return Ok(false);
        }
        let footprint =
            || Footprint::of_keys(keys_in(step, [marker_move::MUST_BE_ABSENT]), keys_in(step, WRITTEN));
        if self.is_blocked(footprint, self.now_ms)? {
            return Ok(false);
        }
        self.set(draft, source, None)?;
        self.set(draft, target, Some(field(marker_move::MARKER)))?;
        let pointer = field(marker_move::POINTER);
        if !pointer.is_empty() {
            self.set(draft, pointer, (number_in(step, marker_move::SETS_POINTER) != 0).then_some(target))?;
        }
        let dedup = field(marker_move::DEDUP_TO_FREE);
        let is_freed = |row: Row| row.value() == field(marker_move::JOB_ID) && row.head.expire_ms == 0;
        if !dedup.is_empty() && self.live(draft, dedup)?.is_some_and(is_freed) {
            self.set(draft, dedup, None)?;
        }
        Ok(true)
    }

    fn live<'a>(&mut self, draft: &mut Draft<'a>, key: &'a [u8]) -> Result<Option<Row>> {
        let place = draft.place(&mut self.rows, key)?;
        Ok(draft.live(place, self.now_ms).cloned())
    }

    /// A take keeps no creation time.
    fn set<'a>(&mut self, draft: &mut Draft<'a>, key: &'a [u8], value: Option<&[u8]>) -> Result<()> {
        let place = draft.place(&mut self.rows, key)?;
        draft.set(place, value.map(|value| Row::new(self.head_after(None, 0), value)));
        Ok(())
    }
}
