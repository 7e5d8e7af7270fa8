//! Counts the entries of an index by the value of one field, and adds up another, from their key parts alone.
//!
//! A sum is a list of terms, each a multiple of a power of ten. Nothing is carried between them, so no sum is rounded.
//! The gateway adds the terms.
//!
//! Invariant: a term grows by less than 10^18 for each entry, so it cannot overflow.

use super::numbers::EXPONENT_BIAS;
use super::{after_parts, MISFIT, NULL};
use crate::limits::FIELDS_MAX;
use crate::proto::{put_head, put_optional};
use crate::schema::scan_part;
use std::collections::BTreeMap;

/// The exponents of terms are multiples of this.
const TERM_DIGITS: i64 = 18;
const EXPONENT_DIGITS: usize = 4;
/// Counted for each group besides its value, and for each term.
const GROUP_BYTES: usize = 16;
const TERM_BYTES: usize = 32;

/// The places of the fields in their index.
#[derive(Clone, Copy)]
pub struct TotalledFields {
    summed: Option<usize>,
    grouped: Option<usize>,
}

impl TotalledFields {
    /// From the fields of a `flotta.storage.v1.ScanRange`. `None`: it asks for no totals, or for impossible ones.
    pub fn of(sum_field: usize, group_field: usize) -> Option<Self> {
        let fields = TotalledFields { summed: sum_field.checked_sub(1), grouped: group_field.checked_sub(1) };
        (1..=FIELDS_MAX).contains(&sum_field.max(group_field)).then_some(fields)
    }
}

/// Empty if the position has no such part.
fn part_at(position: &[u8], place: usize) -> &[u8] {
    let rest = after_parts(position, place);
    &rest[..rest.len() - after_parts(rest, 1).len()]
}

#[derive(Default)]
struct Total {
    count: u64,
    /// Each exponent with its factor.
    terms: Vec<(i64, i128)>,
}

impl Total {
    /// `None`: the part is not that of an integer, a decimal or null.
    fn add(&mut self, part: &[u8]) -> Option<()> {
        self.count += 1;
        match part {
            NULL | b"n:o#" => Some(()),
            [b'i', b':', length, digits @ .., b'#'] => {
                self.add_digits(digits, 0, length.is_ascii_uppercase())
            }
            [b'n', b':', b'p', body @ .., b'#'] => self.add_decimal(body, false),
            [b'n', b':', b'm', body @ .., b'z', b'#'] => self.add_decimal(body, true),
            _ => None,
        }
    }

    fn add_decimal(&mut self, body: &[u8], is_negative: bool) -> Option<()> {
        let (exponent, digits) = body.split_at_checked(EXPONENT_DIGITS)?;
        let exponent = number_of(exponent, is_negative)? - EXPONENT_BIAS;
        self.add_digits(digits, exponent - digits.len() as i64, is_negative)
    }

    /// `exponent` is that of the last digit.
    fn add_digits(&mut self, mut digits: &[u8], mut exponent: i64, is_negative: bool) -> Option<()> {
        while !digits.is_empty() {
            let zeros = exponent.rem_euclid(TERM_DIGITS);
            let last;
            (digits, last) = digits.split_at(digits.len().saturating_sub((TERM_DIGITS - zeros) as usize));
            let factor = number_of(last, is_negative)? * 10_i64.pow(zeros as u32);
            self.add_term(exponent - zeros, if is_negative { -factor } else { factor });
            exponent += last.len() as i64;
        }
        Some(())
    }

    fn add_term(&mut self, exponent: i64, factor: i64) {
        match self.terms.iter_mut().find(|(own, _)| *own == exponent) {
            Some((_, sum)) => *sum += i128::from(factor),
            None => self.terms.push((exponent, factor.into())),
        }
    }
}

/// The value of at most `TERM_DIGITS` digits. Those of a negative number are complemented.
fn number_of(digits: &[u8], is_negative: bool) -> Option<i64> {
    let mut number = 0;
    for byte in digits {
        let digit = i64::from(*byte) - i64::from(b'0');
        if !(0..=9).contains(&digit) {
            return None;
        }
        number = number * 10 + if is_negative { 9 - digit } else { digit };
    }
    Some(number)
}

/// The totals of one chunk.
pub struct Totals {
    fields: TotalledFields,
    /// By the key part of the grouped field.
    groups: BTreeMap<Vec<u8>, Total>,
    bytes: usize,
    bytes_max: usize,
}

impl Totals {
    pub fn new(fields: TotalledFields, bytes_max: usize) -> Self {
        Totals { fields, groups: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// Whether the chunk has to end before the next entry.
    pub fn is_full(&self) -> bool {
        self.bytes > self.bytes_max
    }

    /// Adds an entry, unless one of the two fields does not fit the index. `None`: the summed one is no number.
    pub fn add(&mut self, position: &[u8]) -> Option<()> {
        let summed = self.fields.summed.map_or(NULL, |place| part_at(position, place));
        let grouped = self.fields.grouped.map_or(&[][..], |place| part_at(position, place));
        if matches!(summed, MISFIT) || matches!(grouped, MISFIT) {
            return Some(());
        }
        let total = match self.groups.get_mut(grouped) {
            Some(total) => total,
            None => {
                self.bytes += grouped.len() + GROUP_BYTES;
                self.groups.entry(grouped.to_vec()).or_default()
            }
        };
        let terms_before = total.terms.len();
        total.add(summed)?;
        self.bytes += (total.terms.len() - terms_before) * TERM_BYTES;
        Some(())
    }

    /// Write the fields of a `flotta.storage.v1.ScanPart`.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_optional(out, scan_part::HAS_TOTALS, 1);
        for (group, total) in &self.groups {
            let terms = total.terms.iter().map(|(exponent, factor)| format!("{factor}E{exponent}"));
            let sum = terms.collect::<Vec<_>>().join(" ");
            for (field, bytes) in [(scan_part::GROUPS, &group[..]), (scan_part::GROUP_SUMS, sum.as_bytes())] {
                put_head(out, field, bytes.len());
                out.extend_from_slice(bytes);
            }
            put_optional(out, scan_part::GROUP_COUNTS, total.count);
        }
    }
}
