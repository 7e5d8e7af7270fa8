//! The numbers that only the second extraction reads: whole numbers in any spelling, and decimals.
//! `flotta_cluster/indexes/decimals.py` describes the key part of a decimal.

use super::put_integer;
use crate::limits::EXPONENT_MAX;

pub const EXPONENT_BIAS: i64 = 5_000;
/// Two to the power of 63.
const WHOLE_FLOAT_LIMIT: f64 = 9_223_372_036_854_775_808.0;

/// `raw` is valid JSON. A number with a point or an exponent is rounded to a float first, as JSON parsers do.
pub fn put_whole_number(out: &mut Vec<u8>, raw: &str) -> Option<()> {
    if !raw.contains(['.', 'e', 'E']) {
        return put_integer(out, raw);
    }
    let number: f64 = raw.parse().ok()?;
    if number.fract() != 0.0 || number.abs() >= WHOLE_FLOAT_LIMIT {
        return None;
    }
    put_integer(out, &(number as i64).to_string())
}

/// `text` is a number such as `-12.50`, `.5` or `1E+3`.
pub fn put_decimal(out: &mut Vec<u8>, text: &str) -> Option<()> {
    let is_negative = text.starts_with('-');
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, power) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let power: i32 = power.parse().ok()?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let significant = digits.trim_start_matches('0');
    if significant.is_empty() {
        out.push(b'o');
        return Some(());
    }
    let exponent = i64::from(power) + significant.len() as i64 - fraction.len() as i64;
    if exponent.abs() > EXPONENT_MAX {
        return None;
    }
    let body = format!("{:04}{}", exponent + EXPONENT_BIAS, significant.trim_end_matches('0'));
    if is_negative {
        out.push(b'm');
        out.extend(body.bytes().map(|digit| b'9' - digit + b'0'));
        out.push(b'z');
    } else {
        out.push(b'p');
        out.extend(body.bytes());
    }
    Some(())
}
