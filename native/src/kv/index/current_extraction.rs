//! The second extraction, which all new indexes use. It reads more spellings and types than the first, and a row can
//! have several positions:
//!
//! - one for each distinct item of a list field, or one with null for an empty list;
//! - if a field does not fit, the invalid position, and also one with the fields before it and `MISFIT` for the rest;
//! - none, if the row belongs to a queue.
//!
//! Invariant: like those of the first extraction, the positions for a given definition and row never change.

use super::{descend, iso_times, json, numbers, put_body, put_part, put_text, put_text_part, put_timestamp};
use super::{Encoder, Field, INVALID, NULL};
use crate::hash::tag;
use crate::kv::stored::{Head, ROW_HEAD};
use crate::limits::{INDEXED_BYTES_MAX, LIST_ITEMS_MAX, POSITIONS_BYTES_MAX};
use std::collections::BTreeSet;

/// Sorts before null, so no range of values has it.
pub const MISFIT: &[u8] = b"!:#";
pub const QUEUE_PREFIX: &[u8] = b"!q{";
/// In the order of `kvdb.coordinator.IndexField.Type`. `c` stands for a string that ignores case.
const LETTERS: &[u8] = b"?sifbdtunlc";

/// A field's key part; `None`: its value does not fit.
type Part = Option<Vec<u8>>;

pub struct CurrentEncoder {
    definition: Encoder,
    /// The place of the list field.
    list_at: Option<usize>,
    skips_queues: bool,
}

impl CurrentEncoder {
    /// `fields` and the result are as in `Encoder::new`.
    pub fn new(
        fields: Vec<(String, usize, Vec<u8>)>,
        is_unique: bool,
        list_at: Option<usize>,
        skips_queues: bool,
    ) -> Option<Self> {
        let definition = Encoder::with_letters(fields, is_unique, LETTERS)?;
        let is_member = |place| matches!(definition.fields.get(place), Some(Field::Member { .. }));
        list_at.is_none_or(is_member).then_some(CurrentEncoder { definition, list_at, skips_queues })
    }

    /// The distinct positions of a stored row, in order.
    pub fn positions(&self, key: &[u8], row: &[u8]) -> Vec<Vec<u8>> {
        if self.skips_queues && key.starts_with(QUEUE_PREFIX) {
            return Vec::new();
        }
        let Some((mut parts, items)) = self.read(key, row) else {
            return vec![[&[INVALID], key].concat()];
        };
        if self.list_at.is_none() {
            if let Some(position) = fitting_position(&parts, key) {
                return vec![position];
            }
        }
        let mut positions = BTreeSet::new();
        let Some(list_at) = self.list_at else {
            add_positions(&mut positions, &parts, key);
            return positions.into_iter().collect();
        };
        let mut size = 0;
        for item in items {
            parts[list_at] = item;
            size += add_positions(&mut positions, &parts, key);
            if size > POSITIONS_BYTES_MAX {
                positions.clear();
                parts[list_at] = None;
                add_positions(&mut positions, &parts, key);
                break;
            }
        }
        positions.into_iter().collect()
    }

    /// Whether a row with this value is valid. Its times do not matter, since all have parts of one length.
    pub fn fits(&self, key: &[u8], value: &[u8]) -> bool {
        let row = Head { version: 0, create_ms: 0, update_ms: 0, expire_ms: 0 }.row(value);
        !self.positions(key, &row).iter().any(|position| position.starts_with(&[INVALID]))
    }

    /// Whether `positions` has this one. Queries ask for each row, so the usual case needs no memory besides `buffer`.
    pub fn has_position(&self, buffer: &mut Vec<u8>, key: &[u8], row: &[u8], position: &[u8]) -> bool {
        buffer.clear();
        if self.list_at.is_none() && !key.starts_with(QUEUE_PREFIX) {
            let fits = self.definition.put_parts(buffer, key, row, put_value_part).is_some();
            if fits && buffer.len() <= INDEXED_BYTES_MAX {
                return position.strip_suffix(key) == Some(buffer);
            }
        }
        self.positions(key, row).iter().any(|own| own == position)
    }

    /// The part of each field except the list, and those of its items. `None`: the value is no JSON object.
    fn read(&self, key: &[u8], row: &[u8]) -> Option<(Vec<Part>, BTreeSet<Part>)> {
        let head = Head::of(row)?;
        let members = self.definition.outer_members(&row[ROW_HEAD..])?;
        let mut parts = Vec::with_capacity(members.len());
        let mut items = BTreeSet::new();
        for (place, (field, outer)) in self.definition.fields.iter().zip(members).enumerate() {
            parts.push(match field {
                Field::Created => written(|out| put_timestamp(out, head.create_ms)),
                Field::Updated => written(|out| put_timestamp(out, head.update_ms)),
                Field::Tag if tag(key) != key => written(|out| put_text_part(out, tag(key))),
                Field::Tag if self.definition.needs_tag => None,
                Field::Tag => Some(NULL.to_vec()),
                Field::Member { path, letter, .. } if self.list_at == Some(place) => {
                    let list = descend(outer, &path[1..]).and_then(|member| item_parts(*letter, member));
                    items = list.unwrap_or_else(|| BTreeSet::from([None]));
                    None
                }
                Field::Member { path, letter, default } => match descend(outer, &path[1..]) {
                    None => None,
                    Some(None) => Some(default.clone()),
                    Some(Some(raw)) => value_part(*letter, raw),
                },
            });
        }
        Some((parts, items))
    }
}

/// The only position of a row whose parts all fit, which is the usual case of `add_positions`.
fn fitting_position(parts: &[Part], key: &[u8]) -> Option<Vec<u8>> {
    let size = parts.iter().map(|part| part.as_ref().map(Vec::len)).sum::<Option<usize>>()?;
    if size > INDEXED_BYTES_MAX {
        return None;
    }
    let mut position = Vec::with_capacity(size + key.len());
    for part in parts.iter().flatten() {
        position.extend_from_slice(part);
    }
    position.extend_from_slice(key);
    Some(position)
}

/// Adds the positions for one combination of parts, and returns the bytes of those that are new.
fn add_positions(positions: &mut BTreeSet<Vec<u8>>, parts: &[Part], key: &[u8]) -> usize {
    let mut fields = Vec::new();
    let mut fitting = 0;
    for part in parts.iter().map_while(Option::as_ref) {
        if fields.len() + part.len() > INDEXED_BYTES_MAX {
            break;
        }
        fields.extend_from_slice(part);
        fitting += 1;
    }
    let mut added = 0;
    let mut add = |head: &[u8]| {
        if positions.insert([head, key].concat()) {
            added += head.len() + key.len();
        }
    };
    if fitting < parts.len() {
        add(&[INVALID]);
        fields.extend(MISFIT.repeat(parts.len() - fitting));
    }
    if fitting > 0 {
        add(&fields);
    }
    added
}

/// At least one part. `None`: the member is no list, or has too many items.
fn item_parts(letter: u8, member: Option<&str>) -> Option<BTreeSet<Part>> {
    let mut parts = BTreeSet::new();
    if let Some(list) = member.filter(|raw| *raw != "null") {
        json::items(list, |raw| {
            parts.insert(value_part(letter, raw));
            if parts.len() > LIST_ITEMS_MAX {
                return None;
            }
            Some(())
        })?;
    }
    if parts.is_empty() {
        parts.insert(Some(NULL.to_vec()));
    }
    Some(parts)
}

/// `raw` is valid JSON.
fn value_part(letter: u8, raw: &str) -> Part {
    if raw == "null" {
        return Some(NULL.to_vec());
    }
    written(|out| put_value_part(out, letter, raw))
}

fn put_value_part(out: &mut Vec<u8>, letter: u8, raw: &str) -> Option<()> {
    let stored_letter = if letter == b'c' { b's' } else { letter };
    put_part(out, stored_letter, |out| put_value(out, letter, raw))
}

fn put_value(out: &mut Vec<u8>, letter: u8, raw: &str) -> Option<()> {
    match letter {
        b'c' => put_text(out, json::string(raw)?.to_ascii_lowercase().as_bytes()),
        b'i' => numbers::put_whole_number(out, raw),
        b'n' if raw.starts_with('"') => numbers::put_decimal(out, &json::string(raw)?),
        b'n' => numbers::put_decimal(out, raw),
        b'd' => iso_times::put_date(out, json::string(raw)?.as_bytes()),
        b't' => iso_times::put_instant(out, json::string(raw)?.as_bytes()),
        b'l' => iso_times::put_naive_time(out, json::string(raw)?.as_bytes()),
        _ => put_body(out, letter, raw),
    }
}

fn written(put: impl FnOnce(&mut Vec<u8>) -> Option<()>) -> Part {
    let mut part = Vec::with_capacity(48);
    put(&mut part)?;
    Some(part)
}
