//! The rights of clients, as Python has decided. A right is valid for a moment, and then Python decides again.

use super::request::Kind;
use std::collections::HashMap;

/// Python reports a revocation as soon as the gateway hears of it. This limit is for tokens that expire.
const KNOWN_US: u64 = 1_000_000;
const HOLDERS_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy, Default)]
struct Until {
    read_us: u64,
    write_us: u64,
}

/// When the rights of a holder end, by table.
type Tables = HashMap<Box<str>, Until>;

#[derive(Debug, Default)]
pub struct Rights {
    /// Everybody may do everything.
    pub everybody: bool,
    anonymous: Tables,
    /// The tables of each `authorization`.
    holders: HashMap<Box<str>, Tables>,
}

impl Rights {
    pub fn forget(&mut self) {
        self.anonymous.clear();
        self.holders.clear();
    }

    /// Allow reads for a moment if `kind` is one, and otherwise all writes. `authorization`: what the client sends.
    pub fn allow(&mut self, authorization: Option<&str>, table: &str, kind: Kind, now_us: u64) {
        let tables = match authorization {
            None => &mut self.anonymous,
            Some(authorization) => {
                if self.holders.len() >= HOLDERS_MAX && !self.holders.contains_key(authorization) {
                    self.holders.clear();
                }
                self.holders.entry(authorization.into()).or_default()
            }
        };
        let until = tables.entry(table.into()).or_default();
        let end_us = if kind.is_read() { &mut until.read_us } else { &mut until.write_us };
        *end_us = now_us + KNOWN_US;
    }

    pub fn has(&self, authorization: Option<&str>, table: &str, kind: Kind, now_us: u64) -> bool {
        if self.everybody {
            return true;
        }
        let tables = match authorization {
            None => Some(&self.anonymous),
            Some(authorization) => self.holders.get(authorization),
        };
        let until = tables.and_then(|tables| tables.get(table)).copied().unwrap_or_default();
        now_us < if kind.is_read() { until.read_us } else { until.write_us }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_right_is_for_one_holder_one_table_one_kind_and_a_moment() {
        let mut rights = Rights::default();
        assert!(!rights.has(None, "t", Kind::Get, 5));
        rights.allow(Some("Bearer a"), "t", Kind::Put, 5);
        assert!(rights.has(Some("Bearer a"), "t", Kind::Delete, 1_000_004));
        assert!(!rights.has(Some("Bearer a"), "t", Kind::Put, 1_000_005));
        assert!(!rights.has(Some("Bearer a"), "t", Kind::Get, 6));
        assert!(!rights.has(Some("Bearer a"), "u", Kind::Put, 6));
        assert!(!rights.has(Some("Bearer b"), "t", Kind::Put, 6) && !rights.has(None, "t", Kind::Put, 6));
        rights.forget();
        assert!(!rights.has(Some("Bearer a"), "t", Kind::Put, 6));
        rights.everybody = true;
        assert!(rights.has(None, "t", Kind::Put, 6));
    }
}
