//! Reads the options of a client's read or write, and writes them for a storage node.

use super::demand::{Demand, DemandFields};
use super::fields::read;
use super::refusal::{Checked, Rule};
use crate::kv::entry::Write;
use crate::limits::{EXPIRE_AT_MS_MAX, TTL_MS_MAX, UNSUPPORTED_TTL_MS};
use crate::schema::{durability, operation, read_mode, read_options, write_options};

/// The states that a read may see. The default is STRONG: a state with all acknowledged writes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ReadOptions {
    asked: DemandFields,
    /// The number of shards of the table when the session got its revision. 0: unknown.
    shard_count: u64,
}

/// After a split or a merge, the revision that a session has seen may be that of another shard. 0: an unknown count.
pub fn keeps_session(session_shards: u64, shard_count: u64) -> bool {
    session_shards == 0 || session_shards == shard_count
}

impl ReadOptions {
    pub fn read(message: &[u8], is_scan: bool) -> Checked<ReadOptions> {
        let numbers = [
            read_options::CONSISTENCY,
            read_options::READ_MODE,
            read_options::MAX_STALENESS_MS,
            read_options::SESSION_REVISION,
            read_options::SESSION_SHARD_COUNT,
        ];
        let [consistency, mode, staleness_ms, revision, shard_count] = read(message, numbers)?;
        let asked = DemandFields {
            consistency: consistency.number()?,
            mode: mode.number()?,
            session_revision: revision.number()?,
            staleness_ms_max: staleness_ms.narrow(u32::MAX)?,
        };
        let options = ReadOptions { asked, shard_count: shard_count.narrow(u32::MAX)? };
        asked.check()?;
        if asked.session_revision != 0 {
            Rule::RevisionInScan.require("session_revision", !is_scan)?;
            Rule::UnusedRevision.require("session_revision", asked.mode == read_mode::READ_YOUR_WRITES)?;
        }
        Ok(if Demand::of(&asked).is_strong() { ReadOptions::default() } else { options })
    }

    /// The options for a key in a table with this many shards. If the number has changed, the revision of the session
    /// may be that of another shard, so the read becomes a STRONG one.
    pub fn for_shards(self, shard_count: u64) -> ReadOptions {
        if keeps_session(self.shard_count, shard_count) {
            return self;
        }
        ReadOptions::default()
    }

    pub fn any_replica(&self) -> bool {
        self.asked.any_replica()
    }

    pub fn prefers_low_latency(&self) -> bool {
        self.asked.mode == read_mode::LOW_LATENCY
    }

    /// The fields for a `flotta.storage.v1.Operation`.
    pub fn fields(&self) -> [(u64, u64); 4] {
        [
            (operation::CONSISTENCY, self.asked.consistency),
            (operation::READ_MODE, self.asked.mode),
            (operation::MAX_STALENESS_MS, self.asked.staleness_ms_max),
            (operation::SESSION_REVISION, self.asked.session_revision),
        ]
    }
}

/// The conditions of a write, and how long its row lives.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct WriteOptions {
    pub ttl_ms: u64,
    /// As a storage node takes it: 0 is no condition.
    pub if_version_equals: u64,
    pub if_not_exists: bool,
    pub default_ttl: bool,
    pub expire_at_ms: u64,
    pub keep_expiry: bool,
}

impl WriteOptions {
    pub fn read(message: &[u8], is_delete: bool, has_request_id: bool) -> Checked<WriteOptions> {
        let numbers = [
            write_options::DURABILITY,
            write_options::REQUIRE_IDEMPOTENCY,
            write_options::TTL_MS,
            write_options::IF_VERSION_EQUALS,
            write_options::IF_NOT_EXISTS,
            write_options::DEFAULT_TTL,
            write_options::EXPIRE_AT_MS,
            write_options::KEEP_EXPIRY,
        ];
        let [durability, needs_id, ttl_ms, version, if_not_exists, default_ttl, expire_at_ms, keep_expiry] =
            read(message, numbers)?;
        Rule::UnknownValue.at_most("durability", durability.number()?, durability::WAL_ASYNC)?;
        Rule::NeedsRequestId.require("request_id", !needs_id.flag()? || has_request_id)?;
        let version = version.is_present().then_some(version.number()?);
        Ok(WriteOptions {
            default_ttl: default_ttl.flag()?,
            expire_at_ms: expire_at_ms.number()?,
            keep_expiry: keep_expiry.flag()?,
            ..WriteOptions::of_client(is_delete, ttl_ms.number()?, version, if_not_exists.flag()?)
        })
    }

    /// For a client, version 0 is that of an absent key. A storage node gets an equivalent condition.
    pub fn of_client(
        is_delete: bool,
        ttl_ms: u64,
        version: Option<u64>,
        if_not_exists: bool,
    ) -> WriteOptions {
        let options = WriteOptions {
            ttl_ms,
            if_version_equals: version.unwrap_or(0),
            if_not_exists,
            ..WriteOptions::default()
        };
        match version {
            Some(0) if is_delete => WriteOptions { if_version_equals: u64::MAX, ..options },
            Some(0) => WriteOptions { if_not_exists: true, ..options },
            _ => options,
        }
    }

    /// Whether the write needs `kv.write@2`.
    pub fn is_extended(&self) -> bool {
        self.expire_at_ms != 0 || self.keep_expiry
    }

    /// Check a put or a delete with these options.
    pub fn check(&self, is_delete: bool, value_bytes: usize, value_bytes_max: usize) -> Checked {
        if is_delete {
            Rule::NotForDelete.require("if_not_exists", !self.if_not_exists)?;
            Rule::NotForDelete.require("ttl_ms", self.ttl_ms == 0)?;
            Rule::NotForDelete.require("default_ttl", !self.default_ttl)?;
            Rule::NotForDelete.require("expire_at_ms", self.expire_at_ms == 0)?;
            Rule::NotForDelete.require("keep_expiry", !self.keep_expiry)?;
            return Rule::NotForDelete.require("value", value_bytes == 0);
        }
        Rule::ValueTooLarge.at_most("value", value_bytes, value_bytes_max)?;
        if self.is_extended() {
            let field = if self.keep_expiry { "keep_expiry" } else { "expire_at_ms" };
            let has_ttl = !matches!(self.ttl_ms, 0 | UNSUPPORTED_TTL_MS);
            let has_both = self.keep_expiry && self.expire_at_ms != 0;
            Rule::ExclusiveExpiries.require(field, !has_ttl && !has_both)?;
            Rule::NumberTooLarge.at_most("expire_at_ms", self.expire_at_ms, EXPIRE_AT_MS_MAX)?;
        } else {
            Rule::NumberTooLarge.at_most("ttl_ms", self.ttl_ms, TTL_MS_MAX)?;
        }
        Rule::ExclusiveConditions.require("if_not_exists", !self.if_not_exists || self.if_version_equals == 0)
    }

    /// The log entry of a write with these options, which are checked. `default_ttl_ms`: that of its table.
    pub fn entry(&self, write: Write<'_>, default_ttl_ms: u64) -> Vec<u8> {
        let write = Write {
            ttl_ms: if self.is_extended() { 0 } else { self.ttl_ms },
            expire_at_ms: self.expire_at_ms,
            keeps_expiry: self.keep_expiry,
            if_version_equals: self.if_version_equals,
            if_not_exists: self.if_not_exists,
            ..write
        };
        write.entry(if self.default_ttl { default_ttl_ms } else { 0 })
    }

    /// The fields for a `flotta.storage.v1.Operation` that releases up to 0.10.0 ignore.
    pub fn expiry_fields(&self) -> [(u64, u64); 3] {
        [
            (operation::DEFAULT_TTL, self.default_ttl.into()),
            (operation::EXPIRE_AT_MS, self.expire_at_ms),
            (operation::KEEP_EXPIRY, self.keep_expiry.into()),
        ]
    }

    /// The other fields for a `flotta.storage.v1.Operation`.
    pub fn fields(&self) -> [(u64, u64); 3] {
        [
            (operation::TTL_MS, if self.is_extended() { UNSUPPORTED_TTL_MS } else { self.ttl_ms }),
            (operation::IF_VERSION_EQUALS, self.if_version_equals),
            (operation::IF_NOT_EXISTS, u64::from(self.if_not_exists)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::put_number;

    fn numbers(fields: &[(u64, u64)]) -> Vec<u8> {
        let mut out = Vec::new();
        fields.iter().for_each(|(field, number)| put_number(&mut out, *field, *number));
        out
    }

    fn read(fields: &[(u64, u64)]) -> Option<ReadOptions> {
        ReadOptions::read(&numbers(fields), false).ok()
    }

    fn write(fields: &[(u64, u64)], is_delete: bool) -> Option<WriteOptions> {
        let options = WriteOptions::read(&numbers(fields), is_delete, true).ok()?;
        options.check(is_delete, 0, 0).ok().map(|()| options)
    }

    #[test]
    fn most_read_options_mean_strong() {
        let strong: [&[(u64, u64)]; 6] = [
            &[],
            &[(1, 1)],
            &[(1, 1), (2, 1)],             // KvDB's load tools
            &[(1, 1), (2, 1), (100, 700)], // a session that asks for more than its own writes
            &[(2, 2), (3, 50)],
            &[(1, 2), (2, 1)], // its own writes, though it does not say which these are
        ];
        for fields in strong {
            assert_eq!(read(fields), Some(ReadOptions::default()), "{fields:?}");
        }
    }

    #[test]
    fn a_session_and_a_bound_are_passed_on() {
        let session = read(&[(1, 2), (2, 1), (100, 700), (101, 8)]).unwrap();
        assert_eq!(session.fields(), [(10, 2), (11, 1), (12, 0), (14, 700)]);
        assert!(session.any_replica() && !session.prefers_low_latency());
        assert_eq!(session.for_shards(8), session);
        assert_eq!(session.for_shards(16), ReadOptions::default());
        let of_the_leader = read(&[(2, 1), (100, 700)]).unwrap();
        assert!(!of_the_leader.any_replica() && of_the_leader.for_shards(16) == of_the_leader);
        let stale = read(&[(1, 2), (2, 2), (3, 50)]).unwrap();
        assert_eq!(stale.fields(), [(10, 2), (11, 2), (12, 50), (14, 0)]);
        assert!(stale.prefers_low_latency());
    }

    #[test]
    fn conditions_and_ttls_are_forwarded() {
        assert_eq!(write(&[(1, 3), (2, 1)], false), Some(WriteOptions::default()));
        let fields = |options: Option<WriteOptions>| options.unwrap().fields();
        assert_eq!(fields(write(&[(3, 900), (4, 7)], false)), [(20, 900), (21, 7), (22, 0)]);
        assert_eq!(fields(write(&[(3, 900), (5, 1)], false)), [(20, 900), (21, 0), (22, 1)]);
        assert_eq!(fields(write(&[(4, 7)], true)), [(20, 0), (21, 7), (22, 0)]);
        let version_zero = b"\x20\x00";
        assert_eq!(fields(WriteOptions::read(version_zero, false, true).ok()), [(20, 0), (21, 0), (22, 1)]);
        assert_eq!(
            fields(WriteOptions::read(version_zero, true, true).ok()),
            [(20, 0), (21, u64::MAX), (22, 0)]
        );
    }

    #[test]
    fn invalid_options_are_refused() {
        for fields in [&[(1, 3)][..], &[(2, 3)], &[(3, 1 << 32)], &[(100, 5)], &[(9, 1)], &[(1, 1), (1, 2)]] {
            assert_eq!(read(fields), None, "{fields:?}");
        }
        for fields in [&[(1, 4)][..], &[(3, TTL_MS_MAX + 1)], &[(4, 1), (5, 1)], &[(6, 1)]] {
            assert_eq!(write(fields, false), None, "{fields:?}");
        }
        for fields in [&[(3, 1)][..], &[(5, 1)]] {
            assert_eq!(write(fields, true), None, "{fields:?}");
        }
        assert_eq!(ReadOptions::read(b"\x0a\x01x", false).ok(), None);
        assert_eq!(WriteOptions::read(b"\x0a\x01x", false, true).ok(), None);
    }
}
