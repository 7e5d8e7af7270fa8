//! Checks the key parts in queries, by decoding them and encoding them again.

use super::{put_float, put_integer, put_text_part, put_uuid, times, LETTERS, NULL};
use crate::limits::INDEXED_BYTES_MAX;

/// Numbers of `kvdb.coordinator.IndexField.Type`.
const STR: usize = 1;
const STR_IGNORE_CASE: usize = 10;

/// The part as a field of this type stores it. `None`: the field cannot have it.
pub fn stored_part(kind: usize, part: &[u8]) -> Option<Vec<u8>> {
    if kind != STR_IGNORE_CASE || part == NULL {
        return is_part(kind, part).then(|| part.to_vec());
    }
    let text = decode_text(part).filter(|_| is_part(STR, part))?;
    let mut folded = Vec::with_capacity(part.len());
    put_text_part(&mut folded, &text.to_ascii_lowercase())?;
    Some(folded)
}

/// Whether a field of this type can have the part.
pub fn is_part(kind: usize, part: &[u8]) -> bool {
    let [letter, b':', body @ .., b'#'] = part else { return false };
    if LETTERS.get(kind) != Some(letter) || part.len() > INDEXED_BYTES_MAX {
        return part == NULL;
    }
    let mut again = Vec::new();
    let encoded = match letter {
        b's' => return decode_text(part).is_some(),
        b'b' => return matches!(body, b"0" | b"1"),
        b'd' => return times::parse_date(body).is_some(),
        b't' => times::parse_time(body).and_then(|time| times::put_time(&mut again, time)),
        b'i' => decode_integer(body).and_then(|text| put_integer(&mut again, &text)),
        b'f' => hex(body).and_then(|bits| {
            put_float(&mut again, f64::from_bits(if bits >> 63 == 0 { !bits } else { bits ^ (1 << 63) }))
        }),
        _ => put_uuid(&mut again, body),
    };
    encoded.is_some() && again == body
}

/// The value of a string or bytes part.
pub fn decode_text(part: &[u8]) -> Option<Vec<u8>> {
    let [letter, b':', body @ .., b'#'] = part else { return None };
    if part.len() > INDEXED_BYTES_MAX {
        return None;
    }
    if *letter == b'x' {
        let is_canonical = body.len() % 2 == 0 && !body.iter().any(u8::is_ascii_uppercase);
        return body.chunks(2).map(|pair| Some(hex(pair).filter(|_| is_canonical)? as u8)).collect();
    }
    let mut pieces = body.split(|byte| matches!(byte, b'%' | b'~'));
    let mut text = pieces.next()?.to_vec();
    let mut again = Vec::new();
    for piece in pieces {
        text.push(hex(piece.get(..2)?)? as u8);
        text.extend_from_slice(&piece[2..]);
    }
    put_text_part(&mut again, &text)?;
    (again == part && std::str::from_utf8(&text).is_ok()).then_some(text)
}

fn decode_integer(body: &[u8]) -> Option<String> {
    let (length, digits) = body.split_first()?;
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let is_negative = length.is_ascii_uppercase();
    let value = |digit: &u8| i128::from(*digit) - i128::from(if is_negative { b'9' } else { b'0' });
    let number =
        digits.iter().try_fold(0_i128, |sum, digit| sum.checked_mul(10)?.checked_add(value(digit)))?;
    Some(number.to_string())
}

fn hex(digits: &[u8]) -> Option<u64> {
    digits
        .iter()
        .try_fold(0, |sum: u64, digit| Some((sum << 4) | u64::from(char::from(*digit).to_digit(16)?)))
}
