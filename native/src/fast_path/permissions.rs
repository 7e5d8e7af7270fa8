//! A short-lived cache of the permissions that Python has granted, with the quotas of their credentials.

use super::quota::Meter;
use super::request::Kind;
use std::collections::HashMap;

/// Python reports a revocation as soon as the gateway learns of it. This limit is a second line of defence.
const KNOWN_US: u64 = 1_000_000;
const HOLDERS_MAX: usize = 10_000;

/// When a holder's permissions on one table expire.
#[derive(Debug, Default)]
struct Grant {
    read_us: u64,
    write_us: u64,
    meter: Option<Meter>,
}

type Tables = HashMap<Box<str>, Grant>;

/// A request is permitted.
#[derive(Debug, Default)]
pub struct Permit {
    /// `None`: its credential has no limits on the table.
    pub meter: Option<Meter>,
}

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

    /// Cache the permission that `kind` needs, to read or to write. `authorization`: what the client sends, which
    /// stays valid for `valid_us`.
    pub fn allow(
        &mut self,
        authorization: Option<&str>,
        table: &str,
        kind: Kind,
        meter: Option<Meter>,
        valid_us: u64,
        now_us: u64,
    ) {
        let tables = match authorization {
            None => &mut self.anonymous,
            Some(authorization) => {
                if self.holders.len() >= HOLDERS_MAX && !self.holders.contains_key(authorization) {
                    self.holders.clear();
                }
                self.holders.entry(authorization.into()).or_default()
            }
        };
        let grant = tables.entry(table.into()).or_default();
        let end_us = if kind.rules().only_reads { &mut grant.read_us } else { &mut grant.write_us };
        *end_us = now_us + valid_us.min(KNOWN_US);
        grant.meter = meter;
    }

    /// `None`: Python has to check the request.
    pub fn find(&self, authorization: Option<&str>, table: &str, kind: Kind, now_us: u64) -> Option<Permit> {
        if self.allows_all {
            return Some(Permit::default());
        }
        let tables = match authorization {
            None => &self.anonymous,
            Some(authorization) => self.holders.get(authorization)?,
        };
        let grant = tables.get(table)?;
        let end_us = if kind.rules().only_reads { grant.read_us } else { grant.write_us };
        (now_us < end_us).then(|| Permit { meter: grant.meter.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_is_scoped_by_holder_table_kind_and_time() {
        let mut permissions = Permissions::default();
        assert!(permissions.find(None, "t", Kind::Get, 5).is_none());
        permissions.allow(Some("Bearer a"), "t", Kind::Put, None, u64::MAX, 5);
        permissions.allow(Some("Bearer expiring"), "t", Kind::Put, None, 10, 5);
        let has = |authorization, table, kind, now_us| {
            permissions.find(authorization, table, kind, now_us).is_some()
        };
        assert!(has(Some("Bearer a"), "t", Kind::Delete, 1_000_004));
        assert!(!has(Some("Bearer a"), "t", Kind::Put, 1_000_005));
        assert!(!has(Some("Bearer a"), "t", Kind::Get, 6));
        assert!(!has(Some("Bearer a"), "u", Kind::Put, 6));
        assert!(!has(Some("Bearer b"), "t", Kind::Put, 6) && !has(None, "t", Kind::Put, 6));
        assert!(has(Some("Bearer expiring"), "t", Kind::Put, 14));
        assert!(!has(Some("Bearer expiring"), "t", Kind::Put, 15));
        permissions.forget();
        assert!(permissions.find(Some("Bearer a"), "t", Kind::Put, 6).is_none());
        permissions.allows_all = true;
        assert!(permissions.find(None, "t", Kind::Put, 6).is_some());
    }
}
