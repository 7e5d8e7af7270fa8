//! Checks prepares, decides and the queries of transactions, and selects the steps that a lane may take.
//!
//! Invariant: a lane accepts a message only in protobuf's own encoding, because the log gets its bytes unchanged.

use super::refusal::{Checked, Rule};
use super::request::check_key;
use crate::kv::ids::attempt_ms;
use crate::limits::{
    ATTEMPT_ID_BYTES, BOUNDS_BYTES_MAX, DIGEST_BYTES, FINGERPRINT_BYTES, KEY_BYTES_MAX, POSITION_BYTES_MAX,
    QUERIED_ROWS_MAX, QUERIES_MAX, REQUEST_ID_BYTES_MAX,
};
use crate::messages::{Decide, Finish, IndexCompare, IndexRead, Prepare};
use crate::proto::{bytes_in, bytes_of, number_in};
use crate::schema::{decide, kind, prepare, txn};

const FENCE_MAX: u64 = (1 << 63) - 1;
/// The router and the lanes leave a transaction with more queries to Python, which does not block the I/O thread.
pub const SIMPLE_QUERIES_MAX: usize = 64;

/// Refuse the fields of a prepare or a decide with which its entry could not be applied. Its part is checked apart,
/// because a leader logs a decide even if it declines that.
pub fn check_step(kind: u64, message: &[u8]) -> Checked {
    let is_prepare = matches!(kind, kind::PREPARE | kind::PREPARE_QUERIED);
    let attempt = if is_prepare { Prepare(message).attempt() } else { Decide(message).attempt() };
    let is_attempt = attempt.id().len() == ATTEMPT_ID_BYTES && attempt.fence() <= FENCE_MAX;
    Rule::MalformedAttempt.require_with("attempt", is_attempt, 0, ATTEMPT_ID_BYTES)?;
    let has_queries = queries_of(kind, message).next().is_some();
    let is_queried = matches!(kind, kind::PREPARE_QUERIED | kind::DECIDE_QUERIED);
    Rule::QueriesOfKind.require("queries", has_queries == is_queried)?;
    if is_prepare {
        return Ok(());
    }
    let asked = Decide(message);
    let id = asked.request_id();
    if !asked.key().is_empty() && (!id.is_empty() || number_in(message, decide::IS_KEYED) != 0) {
        check_key(asked.key())?;
    }
    if id.is_empty() {
        let writes = !bytes_in(message, decide::ANSWER).is_empty()
            || bytes_of(asked.txn(), txn::SUCCESS).next().is_some()
            || asked.votes().any(|vote| vote.has_rows());
        return Rule::WriteWithoutId.require("request_id", !writes);
    }
    let is_timed = id.len() <= REQUEST_ID_BYTES_MAX && attempt_ms(id).is_some();
    Rule::UntimedId.require("request_id", is_timed && asked.fingerprint().len() == FINGERPRINT_BYTES)
}

fn queries_of(kind: u64, message: &[u8]) -> impl Iterator<Item = IndexCompare<'_>> {
    let is_prepare = matches!(kind, kind::PREPARE | kind::PREPARE_QUERIED);
    bytes_of(message, if is_prepare { prepare::QUERIES } else { decide::QUERIES }).map(IndexCompare)
}

/// Check the queries of a prepare or a decide.
pub fn check_compares(kind: u64, message: &[u8]) -> Checked {
    check_ranges(queries_of(kind, message).map(|query| (query.start(), query.end())).collect())?;
    let has_digests = queries_of(kind, message).all(|query| query.digest().len() == DIGEST_BYTES);
    Rule::QueryDigest.require_with("queries", has_digests, 0, DIGEST_BYTES)
}

/// Check the queries of a client's transaction, of all tables together.
pub fn check_reads(queries: &[IndexRead<'_>]) -> Checked {
    check_ranges(queries.iter().map(|query| (query.start(), query.end())).collect())?;
    let rows = queries.iter().map(|query| query.keys().count()).sum();
    Rule::TooManyQueriedRows.at_most("queries", rows, QUERIED_ROWS_MAX)?;
    queries.iter().try_for_each(|query| {
        Rule::TooLongInQuery.at_most("a tag", query.tag().len(), KEY_BYTES_MAX - b"{}".len())?;
        query.keys().try_for_each(|key| Rule::TooLongInQuery.at_most("a key", key.len(), KEY_BYTES_MAX))?;
        Rule::QueryVersions.require("queries", query.keys().count() == query.versions().count())
    })
}

fn check_ranges(ranges: Vec<(&[u8], &[u8])>) -> Checked {
    Rule::TooManyQueries.at_most("queries", ranges.len(), QUERIES_MAX)?;
    for (start, end) in &ranges {
        Rule::TooLongInQuery.at_most("a start", start.len(), POSITION_BYTES_MAX)?;
        Rule::TooLongInQuery.at_most("an end", end.len(), POSITION_BYTES_MAX)?;
        Rule::ReversedQuery.require("queries", end.is_empty() || start <= end)?;
    }
    let bytes = ranges.iter().map(|(start, end)| start.len() + end.len()).sum();
    Rule::LongBounds.at_most("queries", bytes, BOUNDS_BYTES_MAX)
}

/// The Raft group and the unchecked `Txn` of a valid prepare, or of a valid decide that asks for a commit.
pub fn plain_part(kind: u64, message: &[u8]) -> Option<(u64, &[u8])> {
    let part = match kind {
        kind::PREPARE => Prepare::canonical(message).map(|asked| (asked.group(), asked.txn()))?,
        _ => {
            let asked = Decide::canonical(message).filter(|asked| !asked.has_conflict())?;
            (asked.attempt().home_group(), asked.txn())
        }
    };
    let is_simple = queries_of(kind, message).count() <= SIMPLE_QUERIES_MAX;
    (is_simple && check_step(kind, message).and(check_compares(kind, message)).is_ok()).then_some(part)
}

/// A finish whose decision is present but empty is `None`. Gateways rely on that to queue an abort behind a prepare
/// that waits for Python.
pub fn read_finish(message: &[u8]) -> Option<Finish<'_>> {
    let finish = Finish::canonical(message)?;
    if finish.decision().attempt().fence() > FENCE_MAX {
        return None;
    }
    Some(finish)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{Decision, FinishBuilder};

    #[test]
    fn abort_with_an_empty_decision_is_left_to_python() {
        let abort = |decision| FinishBuilder { attempt_id: b"id", decision }.build().0;
        assert!(read_finish(&abort(None)).is_some());
        let in_order = abort(Some(Decision::default()));
        assert_eq!(in_order, b"\x0a\x02id\x12\x00");
        assert!(read_finish(&in_order).is_none());
    }
}
