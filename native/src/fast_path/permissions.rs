//! A short-lived cache of the permissions that Python has granted.

use super::request::Kind;
use std::collections::HashMap;

/// Python reports a revocation as soon as the gateway learns of it. This limit is for tokens that expire.
const KNOWN_US: u64 = 1_000_000;
const HOLDERS_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy, Default)]
struct Until {
    read_us: u64,
    write_us: u64,
}

/// When a holder's permissions expire, by table.
type Tables = HashMap<Box<str>, Until>;

#[derive(Debug, Default)]
pub struct Permissions {
    /// Every client may do everything.
    pub allows_all: bool,
    anonymous: Tables,
    /// The tables of each `authorization`.
    holders: HashMap<Box<str>, Tables>,
}

impl Permissions {
    pub fn forget(&mut self) {
        self.anonymous.clear();
        self.holders.clear();
    }

    /// Cache the permission to read or, if `kind` is not a read, to write. `authorization`: what the client sends.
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
        if self.allows_all {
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
    fn permission_is_scoped_by_holder_table_kind_and_time() {
        let mut permissions = Permissions::default();
        assert!(!permissions.has(None, "t", Kind::Get, 5));
        permissions.allow(Some("Bearer a"), "t", Kind::Put, 5);
        assert!(permissions.has(Some("Bearer a"), "t", Kind::Delete, 1_000_004));
        assert!(!permissions.has(Some("Bearer a"), "t", Kind::Put, 1_000_005));
        assert!(!permissions.has(Some("Bearer a"), "t", Kind::Get, 6));
        assert!(!permissions.has(Some("Bearer a"), "u", Kind::Put, 6));
        assert!(
            !permissions.has(Some("Bearer b"), "t", Kind::Put, 6)
                && !permissions.has(None, "t", Kind::Put, 6)
        );
        permissions.forget();
        assert!(!permissions.has(Some("Bearer a"), "t", Kind::Put, 6));
        permissions.allows_all = true;
        assert!(permissions.has(None, "t", Kind::Put, 6));
    }
}
