//! The users' rows that one entry has read and changed. Nothing is stored before the entry is known to succeed.
//!
//! Invariant: each stored row that expires has its key in the expiry index.

use super::rows::Rows;
use super::{NotedChange, Result, Run, Stop};
use crate::kv::stored::{data_key, expiry_key, Head, DATA, ROW_HEAD};
use bytes::Bytes;
use std::borrow::Cow;
use std::collections::HashMap;

/// A stored row of a user, whether or not it has expired.
#[derive(Clone)]
pub struct Row {
    pub head: Head,
    pub stored: Bytes,
}

impl Row {
    pub fn new(head: Head, value: &[u8]) -> Self {
        Row { head, stored: head.row(value).into() }
    }

    pub fn of(stored: Bytes) -> Result<Self> {
        let head = Head::of(&stored).ok_or(Stop::Malformed("a stored row"))?;
        Ok(Row { head, stored })
    }

    pub fn value(&self) -> &[u8] {
        &self.stored[ROW_HEAD..]
    }
}

/// A row before and after an entry. `None`: it is absent.
pub struct Change {
    pub stored_key: Vec<u8>,
    pub before: Option<Head>,
    pub row: Option<Row>,
}

impl Change {
    /// The row of a user's key as it is now.
    pub fn read(rows: &mut Rows<'_>, key: &[u8]) -> Result<Self> {
        let stored_key = data_key(key);
        let row = rows.get(&stored_key)?.map(Row::of).transpose()?;
        Ok(Change { stored_key, before: row.as_ref().map(|row| row.head), row })
    }

    pub fn key(&self) -> &[u8] {
        &self.stored_key[DATA.len()..]
    }

    /// Watchers must not see the deletion of an absent row.
    pub fn is_visible(&self) -> bool {
        self.before.is_some() || self.row.is_some()
    }

    /// Write the row, and move its key in the expiry index.
    pub fn store(self, rows: &mut Rows<'_>) {
        if let Some(before) = self.before.filter(|head| head.expire_ms != 0) {
            rows.delete(expiry_key(before.expire_ms, self.key()));
        }
        if let Some(row) = self.row.as_ref().filter(|row| row.head.expire_ms != 0) {
            rows.put(expiry_key(row.head.expire_ms, self.key()), Bytes::new());
        }
        rows.write(self.stored_key, self.row.map(|row| row.stored));
    }
}

pub struct DraftRow {
    pub change: Change,
    /// How many other rows were changed before this one. `None`: it is unchanged.
    rank: Option<usize>,
    /// Against the bytes that a transaction may read.
    pub is_counted: bool,
}

/// A row is addressed by its *place* in `rows`.
#[derive(Default)]
pub struct Draft<'a> {
    places: HashMap<Cow<'a, [u8]>, usize>,
    pub rows: Vec<DraftRow>,
    /// The places of the changed rows, in the order of their first change.
    pub changed: Vec<usize>,
}

impl<'a> Draft<'a> {
    pub fn with_capacity(keys: usize) -> Self {
        Draft { places: HashMap::with_capacity(keys), rows: Vec::with_capacity(keys), changed: Vec::new() }
    }

    pub fn place(&mut self, rows: &mut Rows<'_>, key: &'a [u8]) -> Result<usize> {
        self.place_with(Cow::Borrowed(key), || Change::read(rows, key))
    }

    /// For a row that a scan has returned.
    pub fn place_of_scanned(&mut self, key: &[u8], row: Row) -> Result<usize> {
        let change = || Ok(Change { stored_key: data_key(key), before: Some(row.head), row: Some(row) });
        self.place_with(Cow::Owned(key.to_vec()), change)
    }

    fn place_with(&mut self, key: Cow<'a, [u8]>, read: impl FnOnce() -> Result<Change>) -> Result<usize> {
        let place = *self.places.entry(key).or_insert(self.rows.len());
        if place == self.rows.len() {
            self.rows.push(DraftRow { change: read()?, rank: None, is_counted: false });
        }
        Ok(place)
    }

    /// An expired row counts as absent, whether or not it has been swept.
    pub fn live(&self, place: usize, now_ms: u64) -> Option<&Row> {
        self.rows[place].change.row.as_ref().filter(|row| !row.head.is_expired(now_ms))
    }

    /// Returns the row that it replaces, if the entry itself has written that one.
    pub fn set(&mut self, place: usize, row: Option<Row>) -> Option<Row> {
        let drafted = &mut self.rows[place];
        let replaced = std::mem::replace(&mut drafted.change.row, row);
        if drafted.rank.is_some() {
            return replaced;
        }
        drafted.rank = Some(self.changed.len());
        self.changed.push(place);
        None
    }

    /// In the order of their first change.
    pub fn into_changes(mut self) -> Vec<Change> {
        self.rows.retain(|row| row.rank.is_some());
        self.rows.sort_unstable_by_key(|row| row.rank);
        self.rows.into_iter().map(|row| row.change).collect()
    }
}

impl Run<'_> {
    /// Write the changes of the current entry. `id_keys`: the indexed keys of the request ids that it records.
    pub(super) fn store(&mut self, changes: Vec<Change>, decision: &[u8], id_keys: &[&[u8]]) {
        let revision = self.revision();
        if self.shard.is_source {
            let stored_keys = changes.iter().map(|change| change.stored_key.as_slice());
            self.touched
                .push((revision, stored_keys.chain(id_keys.iter().copied()).map(<[u8]>::to_vec).collect()));
        }
        let mut rows = Vec::with_capacity(changes.len());
        for change in changes {
            if change.is_visible() {
                rows.push((change.stored_key.clone(), change.row.as_ref().map(|row| row.stored.clone())));
            }
            change.store(&mut self.rows);
        }
        if !rows.is_empty() {
            self.changes.push(NotedChange {
                revision,
                now_ms: self.now_ms,
                rows,
                decision: decision.to_vec(),
            });
        }
    }
}
