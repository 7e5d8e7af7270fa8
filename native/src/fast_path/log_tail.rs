//! A leader's memory of the newest entries of its log. It shows whether the result of the next put is certain, so
//! that the host can answer it before it is applied (`answers`).
//!
//! Invariant: an entry that was not appended through a `LogTail` counts as one that may have changed the shard.
//! Examples are entries of earlier terms, membership changes, and entries that the Raft core appends by itself.

use super::answers::{answer, Answer, ClientCall, Plan};
use super::put_txns::PutTxn;
use super::recent_ids::RecentIds;
use super::recent_locks::RecentLocks;
use super::untimed_ids::UntimedIds;
use crate::kv::apply::txn::key_and_id;
use crate::kv::effects::{is_commit_step, keeps_shard_state, note_locks};
use crate::kv::entry::{name_and_args, stamp_ms, Write};
use crate::kv::ids::{attempt_ms, untimely};

/// If the application has more entries than this left to apply, the host no longer answers the application's proposals.
/// So clients wait for an application that cannot keep up. Admitted puts are answered all the same.
const BEHIND_MAX: u64 = 1 << 9;

#[derive(Default)]
pub struct LogTail {
    term: u64,
    last: u64,
    /// The newest entry that may have changed the shard's epoch or keys.
    changed: u64,
    /// Group time, or an earlier time until a proposer has seen the shard after `changed`.
    now_ms: u64,
    ids: RecentIds,
    /// Both are of the entries after `changed`.
    untimed_ids: UntimedIds,
    locks: RecentLocks,
}

impl LogTail {
    /// The log ends at `last` before something is appended to it in this term.
    pub fn begin(&mut self, term: u64, last: u64) {
        if (self.term, self.last) != (term, last) {
            *self = LogTail { term, last, changed: last, ..LogTail::default() };
        }
    }

    /// Whether the result of a put or a `PutTxn` is certain, if it becomes one of the next entries. The application has
    /// not looked up its request id. Once admitted, it must be appended or this `LogTail` be replaced: its id is noted.
    pub fn admit(&mut self, payload: &[u8], plan: &Plan) -> bool {
        if !self.is_unhindered(payload, plan) {
            return false;
        }
        let Some(write) = IdentifiedWrite::of(payload) else {
            return true;
        };
        self.see(plan);
        let now_ms = self.now_ms.max(stamp_ms(payload));
        let certain_after_ms = self.ids.certain_after_ms().unwrap_or(u64::MAX);
        let is_covered = match attempt_ms(write.request_id) {
            Some(first_ms) => first_ms > certain_after_ms && !untimely(write.request_id, now_ms),
            None => self.untimed_ids.is_complete(self.changed, plan.stored_ids, now_ms),
        };
        let is_new = is_covered && self.note_id(self.last, now_ms, write.key, write.request_id);
        if is_new {
            self.now_ms = now_ms;
        }
        is_new
    }

    /// Like `admit`, for a write that is answered only after it is applied. False: the shard may have changed.
    pub fn admit_undecided(&mut self, payload: &[u8], plan: &Plan) -> bool {
        let passes_locks = is_commit_step(payload) && self.changed <= plan.applied;
        if !passes_locks && !self.is_unhindered(payload, plan) {
            return false;
        }
        // For the writes that are admitted along with this one. `append_admitted` notes the entry's real index.
        note_locks(payload, |key| self.locks.note(self.last + 1, key));
        self.see(plan);
        self.now_ms = self.now_ms.max(stamp_ms(payload));
        keeps_shard_state(payload, |key, request_id| {
            self.note_id(self.last, self.now_ms, key, request_id);
        })
    }

    /// An admitted write was appended to the log. Returns the answer for its client, in case the result is certain.
    pub fn append_admitted(&mut self, payload: &[u8], asked: &ClientCall, txn: Option<PutTxn>) -> Answer {
        self.last += 1;
        note_locks(payload, |key| self.locks.note(self.last, key));
        self.now_ms = self.now_ms.max(stamp_ms(payload));
        answer(asked, self.last, IdentifiedWrite::of(payload).is_some(), txn)
    }

    /// A proposal was appended to the log. Returns the answer for its client, if the result is certain.
    pub fn append(&mut self, payload: &[u8], asked: Option<&ClientCall>) -> Option<Answer> {
        let asked = asked.filter(|asked| self.changed <= asked.plan.applied);
        if let Some(asked) = asked {
            self.see(&asked.plan);
        }
        let before = self.last;
        self.last += 1;
        let now_ms = self.now_ms.max(stamp_ms(payload));
        let mut has_id = false;
        let mut is_new = true;
        let is_left = keeps_shard_state(payload, |key, request_id| {
            has_id = true;
            is_new &= self.note_id(before, now_ms, key, request_id);
        });
        if !is_left {
            let term = self.term;
            let last = self.last;
            *self = LogTail { term, last, changed: last, ..LogTail::default() };
            return None;
        }
        self.now_ms = now_ms;
        self.untimed_ids.drop_outdated(now_ms); // the sweep of their records frees the memory of an idle shard
        note_locks(payload, |key| self.locks.note(self.last, key));
        let asked = asked?;
        if !self.is_unhindered(payload, &asked.plan) {
            return None;
        }
        let applied = asked.plan.applied;
        // The application has looked up the id in the state up to `applied`.
        let is_known = !has_id || (is_new && self.ids.since().is_some_and(|since| since <= applied));
        let is_close = self.last <= applied + BEHIND_MAX;
        let is_timely = || Write::of(payload).is_some_and(|write| !untimely(write.request_id, now_ms));
        if !is_known || !is_close || !is_timely() {
            return None;
        }
        Some(answer(asked, self.last, has_id, None))
    }

    /// Whether the proposer has seen the shard as it is, and no key of the write can be locked. Entries up to `changed`
    /// may have locked any key. A transaction needs all keys of the shard to be free.
    fn is_unhindered(&self, payload: &[u8], plan: &Plan) -> bool {
        let is_free = |key| self.locks.is_free(key, plan.unlocked);
        self.changed <= plan.applied.min(plan.unlocked)
            && (is_free(None) || is_free(Write::of(payload).map(|write| write.key)))
    }

    /// Take the group time of a state after the shard's last change.
    fn see(&mut self, plan: &Plan) {
        self.now_ms = self.now_ms.max(plan.group_ms);
        self.ids.begin(self.last, self.now_ms);
        self.untimed_ids.see(self.now_ms);
    }

    /// Remember the id of the entry after `last`. True if no memory had it.
    fn note_id(&mut self, last: u64, now_ms: u64, key: &[u8], request_id: &[u8]) -> bool {
        let is_new = self.ids.note(last, now_ms, key, request_id);
        match attempt_ms(request_id) {
            Some(_) => is_new,
            None => self.untimed_ids.note(now_ms, key, request_id) && is_new,
        }
    }
}

/// A write or a transaction with a request id. Key and id together identify its retries.
struct IdentifiedWrite<'a> {
    key: &'a [u8],
    request_id: &'a [u8],
}

impl<'a> IdentifiedWrite<'a> {
    fn of(payload: &'a [u8]) -> Option<Self> {
        let (key, request_id) = match name_and_args(payload)? {
            (b"kv.txn@1", args) => key_and_id(args)?,
            _ => Write::of(payload).map(|write| (write.key, write.request_id))?,
        };
        if request_id.is_empty() {
            return None;
        }
        Some(IdentifiedWrite { key, request_id })
    }
}

#[cfg(test)]
mod tests {
    use super::super::untimed_ids::StoredIds;
    use super::*;
    use crate::kv::entry::tests::{encode, named, put};
    use crate::limits::{SKEW_MS, WINDOW_MS};
    use std::sync::Arc;

    const NOW_MS: u64 = 1 << 40;

    fn asked(applied: u64) -> ClientCall {
        let link = 3;
        let group_ms = NOW_MS;
        let revision_base = 1000;
        let time_ms = 200;
        let plan = Plan {
            link,
            applied,
            unlocked: applied,
            group_ms,
            revision_base,
            time_ms,
            shard_id: b"s".to_vec(),
            stored_ids: StoredIds::default(),
        };
        ClientCall { plan: Arc::new(plan), call: 300 }
    }

    fn once(request_id: &str, stamp_ms: u64) -> Vec<u8> {
        let write = put(stamp_ms, b"key", b"value");
        encode(&Write { request_id: request_id.as_bytes(), fingerprint: &[9; 16], ..write })
    }

    fn tail() -> LogTail {
        let mut tail = LogTail::default();
        tail.begin(2, 7);
        tail
    }

    #[test]
    fn a_write_is_answered_with_its_revision() {
        let mut tail = tail();
        let plain = encode(&put(5, b"key", b"value"));
        let found = tail.append(&plain, Some(&asked(7))).unwrap();
        let expected = b"\x0a\x0e\x08\xac\x02\x10\x01\x28\xf0\x07\x52\x01s\x68\xf0\x07";
        assert_eq!((found.link, &found.frame[..]), (3, &expected[..]));
        assert!(tail.append(&plain, None).is_none(), "it was not requested");
        let found = tail.append(&once("id", 5), Some(&asked(7))).unwrap();
        assert_eq!(found.frame[found.frame.len() - 4..], *b"\xb8\x06\xc8\x01", "and with the time");
    }

    #[test]
    fn unseen_entry_makes_later_results_uncertain() {
        let write = encode(&put(5, b"key", b"value"));
        let mut tail = tail();
        assert!(tail.append(&write, Some(&asked(6))).is_none(), "who led before may have changed it");
        assert!(tail.append(&write, Some(&asked(7))).is_some());
        assert!(tail.append(&named(b"kv.split@1"), Some(&asked(9))).is_none());
        assert!(tail.append(&write, Some(&asked(9))).is_none());
        assert!(tail.append(&write, Some(&asked(10))).is_some());
        tail.begin(2, 12);
        assert!(tail.append(&write, Some(&asked(10))).is_some(), "all of them came through here");
        tail.begin(2, 14); // the core appended one by itself
        assert!(tail.append(&write, Some(&asked(13))).is_none());
        assert!(tail.append(&write, Some(&asked(14))).is_some());
        tail.begin(4, 16); // it led again, after another replica
        assert!(tail.append(&write, Some(&asked(15))).is_none());
    }

    #[test]
    fn retry_is_left_to_the_application() {
        let mut tail = tail();
        assert!(tail.append(&once("a", 5), None).is_none());
        assert!(tail.append(&once("b", 5), Some(&asked(7))).is_none(), "it may be the one before");
        assert!(tail.append(&once("c", 5), Some(&asked(8))).is_some());
        assert!(tail.append(&once("c", 5), Some(&asked(8))).is_none());
        assert!(tail.append(&once("c", 5), Some(&asked(11))).is_none());
        assert!(tail.append(&once("d", 5), Some(&asked(11))).is_some());
    }

    #[test]
    fn admitted_puts_are_answered_despite_apply_lag() {
        let mut tail = tail();
        let write = encode(&put(5, b"key", b"value"));
        assert!(!tail.admit(&write, &asked(6).plan));
        for _ in 0..2 * BEHIND_MAX {
            assert!(tail.admit(&write, &asked(7).plan));
            assert_eq!(tail.append_admitted(&write, &asked(7), None).frame[0], 0x0a);
        }
        tail.append(&named(b"kv.split@1"), None);
        assert!(!tail.admit(&write, &asked(7).plan));
    }

    #[test]
    fn unchecked_id_is_admitted_only_if_certainly_new() {
        let mut tail = tail();
        let plan = asked(7).plan;
        let id = |first_ms: u64, name: &str| once(&format!("flotta:{first_ms}:{name}"), 5);
        let early = NOW_MS + SKEW_MS;
        let later = NOW_MS + SKEW_MS + 1;
        assert!(!tail.admit(&id(early, "a"), &plan), "another leader may have done it");
        assert!(!tail.admit(&id(later, "a"), &plan), "the shard does not do it yet");
        tail.append(&encode(&put(NOW_MS + 1, b"another", b"")), None);
        assert!(tail.admit(&id(later, "a"), &plan));
        assert!(!tail.admit(&id(later, "a"), &plan), "it is on its way");
        let answer = tail.append_admitted(&id(later, "a"), &asked(7), None);
        assert_eq!(answer.frame[answer.frame.len() - 4..], *b"\xb8\x06\xc8\x01", "the cluster's time");
        assert!(!tail.admit(&id(later, "a"), &plan));
        assert!(!tail.admit(&once("of no time", 5), &plan));
        tail.append(&id(later, "b"), None);
        assert!(!tail.admit(&id(later, "b"), &plan), "the application proposed it");
        let txn = [&named(b"kv.txn@1")[..], &[0; 9], &[0, 3, 0, 22], b"key"].concat();
        tail.append(&[&txn, format!("flotta:{later}:c").as_bytes()].concat(), None);
        assert!(!tail.admit(&id(later, "c"), &plan), "a transaction has it");
        assert!(tail.admit(&id(later, "d"), &plan));
        tail.append(&named(b"kv.merge@1"), None);
        assert!(!tail.admit(&id(later, "e"), &plan));
        assert!(!tail.admit(&id(later, "e"), &asked(14).plan), "ids came along");
    }

    #[test]
    fn id_without_a_time_is_admitted_only_if_no_record_can_have_it() {
        let plan = |applied, none_at| Plan {
            stored_ids: StoredIds { none_at: Some(none_at), until_ms: 0 },
            ..Arc::into_inner(asked(applied).plan).unwrap()
        };
        let mut tail = tail();
        tail.append(&once("a", NOW_MS), None);
        assert!(!tail.admit(&once("b", NOW_MS), &plan(8, 6)), "entry 7 is another leader's");
        assert!(!tail.admit(&once("a", NOW_MS), &plan(8, 7)), "the application proposed it");
        assert!(tail.admit(&once("b", NOW_MS), &plan(8, 7)));
        assert!(!tail.admit(&once("b", NOW_MS + WINDOW_MS - 1), &plan(8, 7)));
        tail.append(&named(b"kv.merge@1"), None);
        assert!(!tail.admit(&once("c", NOW_MS), &plan(9, 7)), "ids came along");
        assert!(tail.admit(&once("c", NOW_MS + WINDOW_MS), &plan(9, 7)));
    }

    #[test]
    fn undecided_write_records_its_request_id() {
        let mut tail = tail();
        let plan = asked(7).plan;
        let id = |name: &str| once(&format!("flotta:{}:{name}", NOW_MS + SKEW_MS + 1), NOW_MS + 1);
        assert!(!tail.admit_undecided(&id("a"), &asked(6).plan), "the shard may have changed");
        assert!(tail.admit_undecided(&id("b"), &plan));
        assert!(tail.admit(&id("a"), &plan) && !tail.admit(&id("b"), &plan));
    }

    #[test]
    fn put_to_possibly_locked_key_falls_back() {
        let locked = encode(&put(5, b"a", b""));
        let free = encode(&put(5, b"b", b""));
        let plan = |applied, unlocked| Plan { unlocked, ..Arc::into_inner(asked(applied).plan).unwrap() };
        let mut tail = tail();
        assert!(!tail.admit(&free, &plan(7, 6)), "a part of an earlier term is open");
        tail.append(&[&named(b"kv.prepare@1")[..], b"\x22\x05\x0a\x03\x0a\x01a"].concat(), None);
        assert!(tail.admit(&free, &plan(7, 7)) && !tail.admit(&locked, &plan(7, 7)));
        assert!(!tail.admit_undecided(&locked, &plan(8, 7)));
        let call = ClientCall { plan: Arc::new(plan(8, 7)), call: 1 };
        assert!(tail.append(&locked, Some(&call)).is_none() && tail.append(&free, Some(&call)).is_some());
        tail.append(&named(b"kv.finish@1"), None);
        assert!(tail.admit(&locked, &plan(11, 11)));
    }

    #[test]
    fn prepare_with_a_query_locks_all_keys() {
        let write = encode(&put(5, b"b", b""));
        let mut tail = tail();
        tail.append(&[&named(b"kv.prepare@3")[..], b"\x2a\x02\x08\x01"].concat(), None);
        assert!(!tail.admit(&write, &asked(7).plan) && !tail.admit_undecided(&write, &asked(7).plan));
        assert!(tail.append(&write, Some(&asked(7))).is_none());
        tail.append(&named(b"kv.finish@1"), None);
        assert!(tail.admit(&write, &asked(10).plan));
    }

    #[test]
    fn prepare_locks_its_keys_from_admission() {
        let locked = encode(&put(5, b"a", b""));
        let free = encode(&put(5, b"b", b""));
        let prepare = [&named(b"kv.prepare@1")[..], b"\x22\x05\x0a\x03\x0a\x01a"].concat();
        let mut tail = tail();
        let call = asked(7);
        assert!(!tail.admit_undecided(&prepare, &asked(6).plan), "the shard may have changed");
        assert!(tail.admit(&free, &call.plan) && tail.admit_undecided(&prepare, &call.plan));
        assert!(!tail.admit(&locked, &call.plan), "it would follow the prepare");
        tail.append_admitted(&free, &call, None);
        tail.append_admitted(&prepare, &call, None);
        assert!(!tail.admit(&locked, &asked(8).plan) && tail.admit(&locked, &asked(9).plan));
        assert!(tail.admit_undecided(&prepare, &call.plan), "the log reports the conflict");
    }

    #[test]
    fn lagging_application_answers_its_own_proposals() {
        let mut tail = tail();
        let write = encode(&put(5, b"key", b"value"));
        let answered = (0..2 * BEHIND_MAX).filter(|_| tail.append(&write, Some(&asked(7))).is_some()).count();
        assert_eq!(answered as u64, BEHIND_MAX);
        assert!(tail.append(&write, Some(&asked(7 + BEHIND_MAX + 1))).is_some());
    }

    #[test]
    fn expired_request_id_gets_no_early_answer() {
        let mut tail = tail();
        let id = format!("flotta:{NOW_MS}:x");
        assert!(tail.append(&once(&id, 5), Some(&asked(7))).is_some());
        tail.append(&encode(&put(NOW_MS + 700_000, b"another", b"")), None);
        let id = format!("flotta:{NOW_MS}:y");
        assert!(tail.append(&once(&id, 5), Some(&asked(7))).is_none(), "group time goes by the latest stamp");
    }
}
