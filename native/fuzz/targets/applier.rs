//! Log entries of a shard, `length u16 | entry` each. Applied in runs or one by one, they have the same answers and
//! leave the same rows.

use super::input::items;
use bytes::Bytes;
use flotta_native::kv::apply::ledger::Ledger;
use flotta_native::kv::apply::{
    Answer, Footprint, Host, KeyRange, NotedChange, Own, Queried, Result, Run, Scan, Shard,
};
use flotta_native::kv::stored::{data_key, id_by_time_key};
use flotta_native::limits::WINDOW_MS;
use std::collections::BTreeMap;

const LOCKS: &[u8] = b"n\x0cflotta.locks";

#[derive(Debug, Default, PartialEq, Eq)]
struct State {
    rows: BTreeMap<Vec<u8>, Bytes>,
    ledger: Option<Vec<u8>>,
    now_ms: u64,
    count: usize,
    answers: Vec<(usize, Answer)>,
    changes: Vec<NotedChange>,
}

impl Host for State {
    fn read(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>> {
        Ok(keys.iter().map(|key| self.rows.get(key).cloned()).collect())
    }

    fn scan(&self, (start, end): KeyRange<'_>, reverse: bool, _: bool, _: Own<'_>) -> Result<Scan<'_>> {
        let high = if end.is_empty() { b"e".to_vec() } else { data_key(end) };
        let rows = self.rows.range(data_key(start)..).take_while(|(key, _)| **key < high);
        let mut rows: Vec<_> = rows.map(|(key, row)| Ok((Bytes::from(key.clone()), row.clone()))).collect();
        if reverse {
            rows.reverse();
        }
        Ok(Box::new(rows.into_iter()))
    }

    fn has_indexed_ids(&self) -> Result<bool> {
        Ok(self.rows.keys().any(|key| key.starts_with(b"qx")))
    }

    fn outdated_ids(&self, now_ms: u64, limit: usize) -> Result<Vec<Bytes>> {
        let end = id_by_time_key(now_ms.saturating_sub(WINDOW_MS - 1), b"");
        Ok(self.rows.range(b"qx".to_vec()..end).take(limit).map(|(key, _)| key.clone().into()).collect())
    }

    fn owns_ranges(&self, _ranges: &[KeyRange<'_>]) -> Result<bool> {
        Ok(true)
    }

    fn is_blocked(&self, wanted: &Footprint<'_>, _now_ms: u64) -> Result<bool> {
        Ok(wanted.writes.iter().any(|key| self.rows.contains_key(&[LOCKS, key].concat())))
    }

    fn check_queries(&self, _queries: &[&[u8]], _now_ms: u64) -> Result<Queried> {
        Ok(Queried::Unchanged(Vec::new()))
    }

    fn range_locks(
        &self,
        _vote: u64,
        _scans: &[KeyRange<'_>],
        _queries: &[&[u8]],
    ) -> Result<Vec<(Bytes, Bytes)>> {
        Ok(Vec::new())
    }
}

impl State {
    /// `None`: an entry is malformed.
    fn after(shard: &Shard, entries: &[&[u8]], run_length: usize) -> Option<State> {
        let mut state = State::default();
        while state.count < entries.len() {
            let ledger = Ledger::read(state.ledger.as_deref()).unwrap();
            let mut run = Run::new(shard, &state, ledger, state.count as u64 + 1, state.now_ms);
            run.apply(&entries[state.count..entries.len().min(state.count + run_length)]).ok()?;
            let written: Vec<_> =
                run.written().map(|(key, row)| (key.to_vec(), row.map(Bytes::copy_from_slice))).collect();
            let Run { ledger, count, now_ms, answers, changes, .. } = { run };
            for (key, row) in written {
                match row {
                    Some(row) => state.rows.insert(key, row),
                    None => state.rows.remove(&key),
                };
            }
            state.ledger = ledger.new_row().or(state.ledger);
            state
                .answers
                .extend(answers.into_iter().map(|(position, answer)| (state.count + position, answer)));
            state.changes.extend(changes);
            state.now_ms = now_ms;
            state.count += count;
        }
        Some(state)
    }
}

fn shard(epoch: u64) -> Shard {
    Shard {
        shard_id: "s".into(),
        table: "t".into(),
        epoch,
        shard_count: 1,
        has_timed_ids: true,
        ..Shard::default()
    }
}

pub fn check(input: &[u8]) {
    let entries = items(input);
    // The kept inputs have either epoch.
    for shard in [shard(1), shard(7)] {
        assert_eq!(State::after(&shard, &entries, entries.len()), State::after(&shard, &entries, 1));
    }
}

/// Whether the compares of a transaction without steps hold for one stored row. `None`: the row is malformed.
pub fn holds(txn: &[u8], stored_key: &[u8], row: &[u8], now_ms: u64) -> Option<bool> {
    let rows = BTreeMap::from([(stored_key.to_vec(), Bytes::copy_from_slice(row))]);
    let state = State { rows, ..State::default() };
    let outcome = Run::new(&shard(1), &state, Ledger::default(), 5, now_ms).read_txn(txn).ok()?;
    Some(!outcome.encoded.is_empty())
}
