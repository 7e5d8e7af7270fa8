//! Turns a `flotta.indexes.v1.QueryRequest` into a scan of positions. `ranges_of` in `flotta_cluster/indexes/queries.py`
//! defines the ranges.
//!
//! Invariant: a query that Python would refuse, or whose values it would convert to another type, is `None`. So are
//! those of snapshots, of invalid rows, and of several tags.

use super::routes::Table;
use crate::hash::tag;
use crate::kv::index::{decode_text, put_text_part, stored_part, NULL};
use crate::limits::{ANY_OF_MAX, FIELDS_MAX, INDEXED_BYTES_MAX};
use crate::proto::{once, Fields};
use crate::schema::{any_of, query_request};
use std::collections::{BTreeSet, HashMap};

#[derive(Debug, Default)]
pub struct Query<'a> {
    pub table: &'a str,
    /// A `flotta.kv.v1.ScanRequest`.
    pub scan: &'a [u8],
    pub index_id: u64,
    /// A `kvdb.coordinator.IndexDefinition`.
    pub definition: Vec<u8>,
    /// Empty without `any_of`. Otherwise `start` and `end` bound the tails.
    pub heads: Vec<Vec<u8>>,
    pub start: Vec<u8>,
    pub end: Vec<u8>,
    /// A key in the only shard that can have matching rows, if the query fixes their tag.
    pub tagged_key: Option<Vec<u8>>,
}

impl<'a> Query<'a> {
    pub fn read(message: &'a [u8], tables: &HashMap<Box<str>, Table>) -> Option<Self> {
        let mut query = Query::default();
        let mut seen = 0;
        let mut needs_all = false;
        let mut name = "";
        let mut values = Vec::new();
        let mut any_ofs = Vec::new();
        let mut text_prefix: &[u8] = &[];
        let mut start: &[u8] = &[];
        let mut end: &[u8] = &[];
        for field in Fields(message) {
            let (number, value) = field?;
            if number != query_request::VALUES && number != query_request::ANY_OF {
                once(&mut seen, number)?;
            }
            match number {
                query_request::TABLE => query.table = std::str::from_utf8(value.bytes()?).ok()?,
                query_request::INDEX => name = std::str::from_utf8(value.bytes()?).ok()?,
                query_request::VALUES if values.len() < FIELDS_MAX => values.push(vec![value.bytes()?]),
                query_request::ANY_OF if any_ofs.len() < FIELDS_MAX => any_ofs.push(value.bytes()?),
                query_request::PREFIX => text_prefix = value.bytes()?,
                query_request::START => start = value.bytes()?,
                query_request::END => end = value.bytes()?,
                query_request::ALL_FIELDS => needs_all = value.number()? != 0,
                query_request::SCAN => query.scan = value.bytes()?,
                _ => return None,
            }
        }
        let (index_id, fields, definition) = tables.get(query.table)?.indexes.get(name)?;
        let (fixed, free) = fields.split_at_checked(values.len())?;
        add_choices(&mut values, &any_ofs)?;
        let mut heads = vec![Vec::new()];
        for ((path, kind), given) in fixed.iter().zip(values) {
            if let [part] = given[..] {
                let stored = if path == "$tag" { query.fix_tag(part)? } else { stored_part(*kind, part)? };
                heads.iter_mut().for_each(|head| head.extend_from_slice(&stored));
                continue;
            }
            let parts = given.iter().map(|part| stored_part(*kind, part).filter(|_| path != "$tag"));
            let parts: BTreeSet<Vec<u8>> = parts.collect::<Option<_>>()?;
            let longer =
                heads.iter().flat_map(|head| parts.iter().map(move |part| [&head[..], part].concat()));
            heads = longer.collect();
        }
        if heads.iter().any(|head| head.len() > INDEXED_BYTES_MAX) || (needs_all && !free.is_empty()) {
            return None;
        }
        if [start, end, text_prefix].iter().any(|bound| !bound.is_empty()) {
            let (_, kind) = free.first().filter(|(path, _)| path != "$tag")?;
            (query.start, query.end) = tail_bounds(*kind, start, end, text_prefix)?;
        }
        if any_ofs.is_empty() {
            let head = heads.pop()?;
            let start = if head.is_empty() && query.start.is_empty() { NULL } else { &query.start };
            query.start = [&head, start].concat();
            query.end = if query.end.is_empty() { after_prefix(&head) } else { [head, query.end].concat() };
        }
        Some(Query { index_id: *index_id, definition: definition.clone(), heads, ..query })
    }

    /// Returns the part that the index has for this value of `$tag`.
    fn fix_tag(&mut self, part: &[u8]) -> Option<Vec<u8>> {
        let text = decode_text(part)?;
        let tag = tag(&text);
        if tag.is_empty() || tag.contains(&b'}') {
            return None;
        }
        self.tagged_key = Some([b"{", tag, b"}"].concat());
        let mut stored = Vec::new();
        put_text_part(&mut stored, tag)?;
        Some(stored)
    }
}

/// Puts the values of each `AnyOf` into its place, where the query must have an empty one.
fn add_choices<'a>(values: &mut [Vec<&'a [u8]>], any_ofs: &[&'a [u8]]) -> Option<()> {
    let mut combinations = 1;
    for message in any_ofs {
        let mut place = 0;
        let mut choices = Vec::new();
        for field in Fields(message) {
            match field? {
                (any_of::FIELD, value) => place = usize::try_from(value.number()?).ok()?,
                (any_of::VALUES, value) if choices.len() < ANY_OF_MAX => {
                    choices.push(value.bytes().filter(|part| !part.is_empty())?)
                }
                _ => return None,
            }
        }
        combinations *= choices.len();
        let given = values.get_mut(place).filter(|given| matches!(given[..], [[]]))?;
        if !(1..=ANY_OF_MAX).contains(&combinations) {
            return None;
        }
        *given = choices;
    }
    Some(())
}

/// The bounds for the first field that a query does not fix. One of the three parts must be set.
fn tail_bounds(kind: usize, start: &[u8], end: &[u8], prefix: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    if !prefix.is_empty() {
        let mut open = stored_part(kind, prefix).filter(|part| part.starts_with(b"s"))?;
        open.pop(); // the terminator
        let after = after_prefix(&open);
        return Some((open, after));
    }
    let start = if start.is_empty() { b".".to_vec() } else { stored_part(kind, start)? }; // `.` is after null
    let end = if end.is_empty() { Vec::new() } else { stored_part(kind, end)? };
    Some((start, end))
}

/// The first key after all keys with this prefix; empty if there is none.
pub fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let Some(last) = prefix.iter().rposition(|byte| *byte != 0xff) else { return Vec::new() };
    [&prefix[..last], &[prefix[last] + 1]].concat()
}
