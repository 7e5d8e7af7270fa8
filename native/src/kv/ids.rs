//! The time in a request id. `core/dedup.py` explains what it is for.

use crate::limits::{SKEW_MS, WINDOW_MS};

const TIMED_PREFIX: &[u8] = b"flotta:";
const DIGITS_MAX: usize = 16;

/// The time of the first attempt, if the request id names one.
pub fn attempt_ms(request_id: &[u8]) -> Option<u64> {
    let rest = request_id.strip_prefix(TIMED_PREFIX)?;
    let digits = &rest[..rest.iter().position(|byte| *byte == b':')?];
    let number = (1..=DIGITS_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    number.then(|| digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0')))
}

/// Whether the request id names a time `WINDOW_MS - SKEW_MS` ago or earlier, or more than `SKEW_MS` ahead. Without a
/// valid answer, such a write might be done twice (`core/dedup.py`).
pub fn untimely(request_id: &[u8], now_ms: u64) -> bool {
    attempt_ms(request_id).is_some_and(|first_ms| {
        first_ms > now_ms.saturating_add(SKEW_MS) || now_ms >= first_ms + WINDOW_MS - SKEW_MS
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0: u64 = 10 * WINDOW_MS;

    #[test]
    fn timed_ids_outside_the_window_are_refused() {
        let timely = |first_ms: u64| !untimely(format!("flotta:{first_ms}:x").as_bytes(), T0);
        assert!(timely(T0 + SKEW_MS) && !timely(T0 + SKEW_MS + 1));
        assert!(timely(T0 - WINDOW_MS + SKEW_MS + 1) && !timely(T0 - WINDOW_MS + SKEW_MS));
        let untimed = [
            "flotta:",
            "flotta::x",
            "flotta:1",
            "flotta:1x:",
            "flotta:+1:",
            "flotta:12345678901234567:",
            "x",
        ];
        for id in untimed {
            assert_eq!(attempt_ms(id.as_bytes()), None, "{id}");
        }
        assert_eq!(attempt_ms(b"flotta:0012:3:4"), Some(12));
    }
}
