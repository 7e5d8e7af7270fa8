//! The position of a row in a secondary index: its fields as key parts (`docs/reference/keys.md`), then its key.
//!
//! `Encoder` is the first extraction, which older indexes keep. `CurrentEncoder` builds on it.
//!
//! Invariant: positions are replicated state, so the result for a given definition and row never changes.

mod current_extraction;
mod iso_times;
mod json;
mod numbers;
mod times;
pub mod totals;

pub use current_extraction::{CurrentEncoder, MISFIT, QUEUE_PREFIX};

use super::stored::{Head, ROW_HEAD};
use crate::hash::tag;
use crate::limits::{FIELDS_MAX, INDEXED_BYTES_MAX};
use std::io::Write;

/// Replaces the parts of a row that cannot be indexed.
pub const INVALID: u8 = b'!';
pub const NULL: &[u8] = b"-:#";
/// The type letters of key parts, in the order of `kvdb.coordinator.IndexField.Type`.
const LETTERS: &[u8] = b"?sifbdtu";

/// Appends the key part of a member that is not null, from its type letter and its JSON.
type PutMember = fn(&mut Vec<u8>, u8, &str) -> Option<()>;

enum Field {
    Created,
    Updated,
    Tag,
    Member { path: Vec<String>, letter: u8, default: Vec<u8> },
}

pub struct Encoder {
    fields: Vec<Field>,
    needs_tag: bool,
}

impl Encoder {
    /// `fields`: the path, type and default part of each. `None`: their number or a type is not supported.
    pub fn new(fields: Vec<(String, usize, Vec<u8>)>, is_unique: bool) -> Option<Self> {
        Self::with_letters(fields, is_unique, LETTERS)
    }

    fn with_letters(fields: Vec<(String, usize, Vec<u8>)>, is_unique: bool, letters: &[u8]) -> Option<Self> {
        let field = |(path, kind, default): (String, usize, Vec<u8>)| {
            Some(match path.as_str() {
                "$created" => Field::Created,
                "$updated" => Field::Updated,
                "$tag" => Field::Tag,
                _ => Field::Member {
                    path: path.split('.').map(String::from).collect(),
                    letter: *letters.get(kind).filter(|_| kind > 0)?,
                    default: if default.is_empty() { NULL.to_vec() } else { default },
                },
            })
        };
        let fields: Vec<Field> = fields.into_iter().map(field).collect::<Option<_>>()?;
        (1..=FIELDS_MAX).contains(&fields.len()).then_some(Encoder { fields, needs_tag: is_unique })
    }

    /// Appends the position of a stored row.
    pub fn put_position(&self, out: &mut Vec<u8>, key: &[u8], row: &[u8]) {
        let start = out.len();
        let put_member: PutMember =
            |out, letter, raw| put_part(out, letter, |out| put_body(out, letter, raw));
        if self.put_parts(out, key, row, put_member).is_none() || out.len() - start > INDEXED_BYTES_MAX {
            out.truncate(start);
            out.push(INVALID);
        }
        out.extend_from_slice(key);
    }

    fn put_parts(&self, out: &mut Vec<u8>, key: &[u8], row: &[u8], put_member: PutMember) -> Option<()> {
        let head = Head::of(row)?;
        for (field, outer) in self.fields.iter().zip(self.outer_members(&row[ROW_HEAD..])?) {
            match field {
                Field::Created => put_timestamp(out, head.create_ms)?,
                Field::Updated => put_timestamp(out, head.update_ms)?,
                Field::Tag if tag(key) != key => put_text_part(out, tag(key))?,
                Field::Tag if self.needs_tag => return None,
                Field::Tag => out.extend_from_slice(NULL),
                Field::Member { path, letter, default } => match descend(outer, &path[1..])? {
                    None => out.extend_from_slice(default),
                    Some("null") => out.extend_from_slice(NULL),
                    Some(raw) => put_member(out, *letter, raw)?,
                },
            }
        }
        Some(())
    }

    /// For each field, the member that its path begins with.
    fn outer_members<'a>(&self, value: &'a [u8]) -> Option<[Option<&'a str>; FIELDS_MAX]> {
        let mut members = [None; FIELDS_MAX];
        if self.fields.iter().any(|field| matches!(field, Field::Member { .. })) {
            json::members(std::str::from_utf8(value).ok()?, |name, raw| {
                let Some(name) = json::string(name) else { return };
                for (field, member) in self.fields.iter().zip(&mut members) {
                    if matches!(field, Field::Member { path, .. } if path[0] == name) {
                        *member = Some(raw);
                    }
                }
            })?;
        }
        Some(members)
    }
}

/// What follows the first `count` key parts, or all that there are. Counts call this for each entry, and a plain loop is
/// also fast in builds that inline no iterator.
pub fn after_parts(position: &[u8], mut count: usize) -> &[u8] {
    let mut rest_at = 0;
    let mut at = 0;
    while count > 0 && at < position.len() {
        if position[at] == b'#' {
            count -= 1;
            rest_at = at + 1;
        }
        at += 1;
    }
    &position[rest_at..]
}

/// Follows a path until a member is missing or null. `None`: it leads through a value that is not an object.
fn descend<'a>(mut member: Option<&'a str>, path: &[String]) -> Option<Option<&'a str>> {
    for wanted in path {
        let Some(parent) = member.take_if(|raw| *raw != "null") else { break };
        json::members(parent, |name, raw| {
            if json::string(name).is_some_and(|name| name == *wanted) {
                member = Some(raw);
            }
        })?;
    }
    Some(member)
}

fn put_part(out: &mut Vec<u8>, letter: u8, body: impl FnOnce(&mut Vec<u8>) -> Option<()>) -> Option<()> {
    out.extend([letter, b':']);
    body(out)?;
    out.push(b'#');
    Some(())
}

fn put_timestamp(out: &mut Vec<u8>, unix_ms: u64) -> Option<()> {
    let time = (times::UNIX_EPOCH_S + (unix_ms / 1000) as i64, (unix_ms % 1000 * 1000) as i64);
    put_part(out, b't', |out| times::put_time(out, time))
}

/// `raw` is valid JSON.
fn put_body(out: &mut Vec<u8>, letter: u8, raw: &str) -> Option<()> {
    match letter {
        b's' => put_text(out, json::string(raw)?.as_bytes()),
        b'i' => put_integer(out, raw),
        b'f' => put_float(out, raw.parse().ok()?),
        b'b' => raw.parse::<bool>().ok().map(|flag| out.push(b'0' + u8::from(flag))),
        b'd' => {
            let text = json::string(raw)?;
            times::parse_date(text.as_bytes()).map(|_| out.extend(text.bytes()))
        }
        b't' => times::put_time(out, times::parse_time(json::string(raw)?.as_bytes())?),
        _ => put_uuid(out, json::string(raw)?.as_bytes()),
    }
}

fn put_float(out: &mut Vec<u8>, number: f64) -> Option<()> {
    let bits = if number < 0.0 { !number.to_bits() } else { number.to_bits() | (1 << 63) };
    if !number.is_finite() {
        return None;
    }
    write!(out, "{bits:016x}").ok()
}

pub fn put_text_part(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    put_part(out, b's', |out| put_text(out, text))
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    // A longer text makes the row invalid anyway.
    for byte in text.iter().take(INDEXED_BYTES_MAX) {
        match byte {
            0..=0x25 => write!(out, "%{byte:02X}").ok()?,
            0x7b..=0x7f => write!(out, "~{byte:02X}").ok()?,
            _ => out.push(*byte),
        }
    }
    Some(())
}

fn put_integer(out: &mut Vec<u8>, raw: &str) -> Option<()> {
    let digits = raw.trim_start_matches('-').as_bytes();
    if digits.len() > 26 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let extra_digits = digits.len() as u8 - 1;
    if raw.starts_with('-') && digits != b"0" {
        out.push(b'Z' - extra_digits);
        out.extend(digits.iter().map(|digit| b'9' - digit + b'0'));
    } else {
        out.push(b'a' + extra_digits);
        out.extend_from_slice(digits);
    }
    Some(())
}

fn put_uuid(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    let mut rest = text.iter();
    for place in 0..36 {
        if !matches!(place, 8 | 13 | 18 | 23) {
            out.push(rest.next().filter(|digit| digit.is_ascii_hexdigit())?.to_ascii_lowercase());
        } else if text.len() == 32 || rest.next() == Some(&b'-') {
            out.push(b'-');
        } else {
            return None;
        }
    }
    if rest.next().is_some() {
        return None;
    }
    Some(())
}
