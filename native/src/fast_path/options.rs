//! Reads the options of a client's read or write, and writes them for a storage node.
//!
//! Invariant: options that `flotta_cluster/requests/request_checks.py` refuses are `None`, and Python reports the error.
//! Only a missing request id is left to `request.rs`.

use crate::limits::TTL_MS_MAX;
use crate::proto::{once, Fields};
use crate::schema::{consistency, durability, operation, read_mode, read_options, write_options};

/// The states that a read may see. The default is STRONG: a state with all acknowledged writes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ReadOptions {
    consistency: u64,
    mode: u64,
    staleness_ms_max: u64,
    /// The revision of the client's session, which the state must have.
    revision: u64,
    /// The number of shards of the table when the session got that revision. 0: unknown.
    shard_count: u64,
}

impl ReadOptions {
    pub fn read(message: &[u8]) -> Option<ReadOptions> {
        let mut options = ReadOptions::default();
        let mut seen = 0;
        for field in Fields(message) {
            let (number, value) = field?;
            once(&mut seen, number)?;
            let (found, most) = match number {
                read_options::CONSISTENCY => (&mut options.consistency, consistency::EVENTUAL),
                read_options::READ_MODE => (&mut options.mode, read_mode::LOW_LATENCY),
                read_options::MAX_STALENESS_MS => (&mut options.staleness_ms_max, u64::from(u32::MAX)),
                read_options::SESSION_REVISION => (&mut options.revision, u64::MAX),
                read_options::SESSION_SHARD_COUNT => (&mut options.shard_count, u64::from(u32::MAX)),
                _ => return None,
            };
            *found = value.number().filter(|number| *number <= most)?;
        }
        if options.revision != 0 && options.mode != read_mode::READ_YOUR_WRITES {
            return None;
        }
        Some(if options.is_strong() { ReadOptions::default() } else { options })
    }

    /// Whether the read is a STRONG one, as `demand` in `requests/guarantees.py` decides.
    fn is_strong(&self) -> bool {
        match (self.consistency, self.mode) {
            (consistency::STRONG, _) => true,
            (_, read_mode::READ_YOUR_WRITES) => self.revision == 0,
            (consistency, _) => consistency != consistency::EVENTUAL,
        }
    }

    /// The options for a key in a table with this many shards. If the number has changed, the revision of the session
    /// may be that of another shard, so the read becomes a STRONG one.
    pub fn for_shards(self, shard_count: u64) -> ReadOptions {
        if self.shard_count == 0 || self.shard_count == shard_count {
            return self;
        }
        ReadOptions::default()
    }

    /// Whether a follower may serve the read.
    pub fn any_replica(&self) -> bool {
        self.consistency == consistency::EVENTUAL
    }

    pub fn prefers_low_latency(&self) -> bool {
        self.mode == read_mode::LOW_LATENCY
    }

    /// The fields for a `flotta.storage.v1.Operation`.
    pub fn fields(&self) -> [(u64, u64); 4] {
        [
            (operation::CONSISTENCY, self.consistency),
            (operation::READ_MODE, self.mode),
            (operation::MAX_STALENESS_MS, self.staleness_ms_max),
            (operation::SESSION_REVISION, self.revision),
        ]
    }
}

/// The conditions of a write, and how long its row lives.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct WriteOptions {
    /// A write without a request id is refused.
    pub needs_id: bool,
    ttl_ms: u64,
    /// As a storage node takes it: 0 is no condition.
    if_version_equals: u64,
    if_not_exists: bool,
}

impl WriteOptions {
    pub fn read(message: &[u8], is_delete: bool) -> Option<WriteOptions> {
        let mut options = WriteOptions::default();
        let mut expects_no_row = false;
        let mut seen = 0;
        for field in Fields(message) {
            let (number, value) = field?;
            once(&mut seen, number)?;
            let value = value.number()?;
            match number {
                write_options::DURABILITY if value <= durability::WAL_ASYNC => {}
                write_options::REQUIRE_IDEMPOTENCY => options.needs_id = value != 0,
                write_options::TTL_MS if value <= TTL_MS_MAX => options.ttl_ms = value,
                write_options::IF_VERSION_EQUALS if value == 0 => expects_no_row = true,
                write_options::IF_VERSION_EQUALS => options.if_version_equals = value,
                write_options::IF_NOT_EXISTS => options.if_not_exists = value != 0,
                _ => return None,
            }
        }
        let is_refused = if is_delete {
            options.if_not_exists || options.ttl_ms != 0
        } else {
            options.if_not_exists && options.if_version_equals != 0
        };
        // As in `node_requests.py`. Python makes the response if the key exists.
        if expects_no_row && is_delete {
            options.if_version_equals = u64::MAX;
        } else if expects_no_row {
            options.if_not_exists = true;
        }
        (!is_refused).then_some(options)
    }

    /// The fields for a `flotta.storage.v1.Operation`.
    pub fn fields(&self) -> [(u64, u64); 3] {
        [
            (operation::TTL_MS, self.ttl_ms),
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
        ReadOptions::read(&numbers(fields))
    }

    fn write(fields: &[(u64, u64)], is_delete: bool) -> Option<WriteOptions> {
        WriteOptions::read(&numbers(fields), is_delete)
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
        assert_eq!(write(&[(1, 3), (2, 1)], false).map(|options| options.needs_id), Some(true));
        let fields = |options: Option<WriteOptions>| options.unwrap().fields();
        assert_eq!(fields(write(&[(3, 900), (4, 7)], false)), [(20, 900), (21, 7), (22, 0)]);
        assert_eq!(fields(write(&[(3, 900), (5, 1)], false)), [(20, 900), (21, 0), (22, 1)]);
        assert_eq!(fields(write(&[(4, 7)], true)), [(20, 0), (21, 7), (22, 0)]);
        let version_zero = b"\x20\x00";
        assert_eq!(fields(WriteOptions::read(version_zero, false)), [(20, 0), (21, 0), (22, 1)]);
        assert_eq!(fields(WriteOptions::read(version_zero, true)), [(20, 0), (21, u64::MAX), (22, 0)]);
    }

    #[test]
    fn invalid_input_falls_back_to_python() {
        for fields in [&[(1, 3)][..], &[(2, 3)], &[(3, 1 << 32)], &[(100, 5)], &[(9, 1)], &[(1, 1), (1, 2)]] {
            assert_eq!(read(fields), None, "{fields:?}");
        }
        for fields in [&[(1, 4)][..], &[(3, TTL_MS_MAX + 1)], &[(4, 1), (5, 1)], &[(6, 1)]] {
            assert_eq!(write(fields, false), None, "{fields:?}");
        }
        for fields in [&[(3, 1)][..], &[(5, 1)]] {
            assert_eq!(write(fields, true), None, "{fields:?}");
        }
        assert_eq!(ReadOptions::read(b"\x0a\x01x"), None);
        assert_eq!(WriteOptions::read(b"\x0a\x01x", false), None);
    }
}
