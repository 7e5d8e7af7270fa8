//! The log entry of one write, `kv.write`: a put or a delete of one key, its conditions, and a request id. Version 2 is
//! for the puts that have an expiry time, or keep the row's.
//!
//! `Write::of` returns `None` for another command, another format or an unknown flag, and for an entry that ends before
//! its value.

use crate::limits::FINGERPRINT_BYTES;
use crate::proto::append;

/// The first byte of an entry. An entry has: format, stamp, length of the name, name. The arguments follow:
/// flags, epoch, ttl, version, length of the key, length of the request id, key, request id, fingerprint
/// (only with a request id), value.
pub const FORMAT: u8 = 1;
const NAME: &[u8] = b"kv.write@1";
const EXTENDED_NAME: &[u8] = b"kv.write@2";
pub const NAME_AT: usize = 10;
const ARGS_AT: usize = NAME_AT + NAME.len();
const EPOCH_AT: usize = ARGS_AT + 1;
const TTL_AT: usize = EPOCH_AT + 8;
const VERSION_AT: usize = TTL_AT + 8;
const KEY_BYTES_AT: usize = VERSION_AT + 8;
const KEY_AT: usize = KEY_BYTES_AT + 4;
const DELETE: u8 = 1;
const IF_NOT_EXISTS: u8 = 2;
/// Version 2 has exactly one of these. With the first, the field of the TTL has the expiry time.
const EXPIRES_AT: u8 = 4;
const KEEPS_EXPIRY: u8 = 8;

/// The clock stamp of an entry. 0: the entry has none.
pub fn stamp_ms(entry: &[u8]) -> u64 {
    if entry.len() < NAME_AT {
        return 0;
    }
    number(entry, 1)
}

/// The command of an entry, as `name@version`, and its arguments. `None`: the entry is malformed.
pub fn name_and_args(entry: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = entry.get(NAME_AT..)?;
    if entry[0] != FORMAT {
        return None;
    }
    rest.split_at_checked(entry[NAME_AT - 1].into())
}

/// Read the eight bytes from `at` as a number. The caller has checked the length.
pub fn number(bytes: &[u8], at: usize) -> u64 {
    let mut eight = [0; 8];
    eight.copy_from_slice(&bytes[at..at + 8]);
    u64::from_be_bytes(eight)
}

/// The start of an entry up to the epoch, with capacity for the other fixed fields and `more_bytes`.
pub fn head(stamp_ms: u64, name: &[u8], flags: u8, epoch: u64, more_bytes: usize) -> Vec<u8> {
    let mut entry = Vec::with_capacity(KEY_AT + FINGERPRINT_BYTES + more_bytes);
    entry.push(FORMAT);
    entry.extend_from_slice(&stamp_ms.to_be_bytes());
    entry.push(name.len() as u8);
    entry.extend_from_slice(name);
    entry.push(flags);
    entry.extend_from_slice(&epoch.to_be_bytes());
    entry
}

/// Distinguishes two payloads with the same request id. `args`: the arguments in front of the fingerprint. The epoch
/// is no part of the payload.
fn fingerprint(args: &[u8], value: &[u8]) -> [u8; FINGERPRINT_BYTES] {
    blake2b(b"", [&args[..EPOCH_AT - ARGS_AT], &[0; TTL_AT - EPOCH_AT], &args[TTL_AT - ARGS_AT..], value])
}

/// Python's `hashlib.blake2b(b"".join(chunks), digest_size=16, person=person)`.
pub fn blake2b<'a>(person: &[u8], chunks: impl IntoIterator<Item = &'a [u8]>) -> [u8; FINGERPRINT_BYTES] {
    let mut state = blake2b_simd::Params::new().hash_length(FINGERPRINT_BYTES).personal(person).to_state();
    for chunk in chunks {
        state.update(chunk);
    }
    state.finalize().as_bytes().try_into().expect("the hash has the requested length")
}

/// `ttl_ms` 0: the row never expires. `if_version_equals` 0: the version does not matter.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Write<'a> {
    pub stamp_ms: u64,
    pub epoch: u64,
    pub delete: bool,
    pub if_not_exists: bool,
    pub ttl_ms: u64,
    /// Instead of `ttl_ms`; 0: unset.
    pub expire_at_ms: u64,
    /// `ttl_ms` is only for a new row.
    pub keeps_expiry: bool,
    pub if_version_equals: u64,
    pub key: &'a [u8],
    pub request_id: &'a [u8],
    pub fingerprint: &'a [u8],
    pub value: &'a [u8],
}

impl<'a> Write<'a> {
    /// Whether it needs version 2.
    pub fn is_extended(&self) -> bool {
        self.expire_at_ms != 0 || self.keeps_expiry
    }

    /// The entry of this write, with a new fingerprint. Without an expiry of its own, the write gets the default TTL,
    /// which the fingerprint ignores (`txn::default_ttl` says why).
    pub fn entry(&self, default_ttl_ms: u64) -> Vec<u8> {
        let Write { key, request_id, value, .. } = *self;
        let flags = (u8::from(self.delete) * DELETE)
            | (u8::from(self.if_not_exists) * IF_NOT_EXISTS)
            | (u8::from(self.expire_at_ms != 0) * EXPIRES_AT)
            | (u8::from(self.keeps_expiry) * KEEPS_EXPIRY);
        let name = if self.is_extended() { EXTENDED_NAME } else { NAME };
        let expiry = if self.expire_at_ms != 0 { self.expire_at_ms } else { self.ttl_ms };
        let mut entry =
            head(self.stamp_ms, name, flags, self.epoch, key.len() + request_id.len() + value.len());
        entry.extend_from_slice(&expiry.to_be_bytes());
        entry.extend_from_slice(&self.if_version_equals.to_be_bytes());
        entry.extend_from_slice(&(key.len() as u16).to_be_bytes());
        entry.extend_from_slice(&(request_id.len() as u16).to_be_bytes());
        entry.extend_from_slice(key);
        if !request_id.is_empty() {
            entry.extend_from_slice(request_id);
            entry.extend_from_slice(&fingerprint(&entry[ARGS_AT..], value));
        }
        if expiry == 0 {
            entry[TTL_AT..VERSION_AT].copy_from_slice(&default_ttl_ms.to_be_bytes());
        }
        append(&mut entry, value);
        entry
    }

    pub fn of(entry: &'a [u8]) -> Option<Self> {
        if entry.len() < KEY_AT || entry[0] != FORMAT || entry[NAME_AT - 1] as usize != NAME.len() {
            return None;
        }
        let flags = entry[ARGS_AT];
        let expiry = number(entry, TTL_AT);
        let (ttl_ms, expire_at_ms) = match (&entry[NAME_AT..ARGS_AT], flags & !IF_NOT_EXISTS) {
            (NAME, 0 | DELETE) | (EXTENDED_NAME, KEEPS_EXPIRY) => (expiry, 0),
            (EXTENDED_NAME, EXPIRES_AT) if expiry != 0 => (0, expiry),
            _ => return None,
        };
        let length = |at: usize| usize::from(u16::from_be_bytes([entry[at], entry[at + 1]]));
        let (key, rest) = entry[KEY_AT..].split_at_checked(length(KEY_BYTES_AT))?;
        let (request_id, rest) = rest.split_at_checked(length(KEY_BYTES_AT + 2))?;
        let fingerprint_bytes = if request_id.is_empty() { 0 } else { FINGERPRINT_BYTES };
        let (fingerprint, value) = rest.split_at_checked(fingerprint_bytes)?;
        Some(Write {
            stamp_ms: number(entry, 1),
            epoch: number(entry, EPOCH_AT),
            delete: flags & DELETE != 0,
            if_not_exists: flags & IF_NOT_EXISTS != 0,
            ttl_ms,
            expire_at_ms,
            keeps_expiry: flags & KEEPS_EXPIRY != 0,
            if_version_equals: number(entry, VERSION_AT),
            key,
            request_id,
            fingerprint,
            value,
        })
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// The entry of a write, as Python makes it.
    pub fn encode(write: &Write<'_>) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        bytes.extend(write.stamp_ms.to_be_bytes());
        bytes.push(NAME.len() as u8);
        bytes.extend(NAME);
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        bytes.push(flag(write.delete, DELETE) | flag(write.if_not_exists, IF_NOT_EXISTS));
        for field in [write.epoch, write.ttl_ms, write.if_version_equals] {
            bytes.extend(field.to_be_bytes());
        }
        for part in [write.key, write.request_id] {
            bytes.extend((part.len() as u16).to_be_bytes());
        }
        for part in [write.key, write.request_id, write.fingerprint, write.value] {
            bytes.extend(part);
        }
        bytes
    }

    /// An entry of a command, without arguments.
    pub fn named(name: &[u8]) -> Vec<u8> {
        [&[FORMAT][..], &[0; 8], &[name.len() as u8], name].concat()
    }

    #[test]
    fn put_entry_matches_python() {
        assert_eq!(put(5, b"key", b"value").entry(0), encode(&put(5, b"key", b"value")));
        let mortal = Write { ttl_ms: 900, ..put(5, b"key", b"value") };
        assert_eq!(mortal.entry(0), encode(&mortal));
        let guarded = Write { request_id: b"id", ..put(5, b"key", b"value") };
        let entry = guarded.entry(0);
        // tests/harness/storage/log_entries.py: fingerprint(0, 0, 0, b"key", b"id", b"value")
        let fingerprint = *b"\xc8\x0a\xc1\x19\x06\xec\xf4\xd4\x09\x68\xef\xb0\x05\xbf\x75\x30";
        assert_eq!(
            entry,
            encode(&Write { request_id: b"id", fingerprint: &fingerprint, ..put(5, b"key", b"value") })
        );
        assert_eq!(
            Write { epoch: 8, ..guarded }.entry(0)[KEY_AT..],
            entry[KEY_AT..],
            "whatever the epoch is"
        );
    }

    pub fn put<'a>(stamp_ms: u64, key: &'a [u8], value: &'a [u8]) -> Write<'a> {
        Write {
            stamp_ms,
            epoch: 7,
            delete: false,
            if_not_exists: false,
            ttl_ms: 0,
            expire_at_ms: 0,
            keeps_expiry: false,
            if_version_equals: 0,
            key,
            request_id: b"",
            fingerprint: b"",
            value,
        }
    }

    #[test]
    fn write_round_trips() {
        let plain = put(5, b"key", b"value");
        let full = Write {
            delete: true,
            if_not_exists: true,
            ttl_ms: 3,
            if_version_equals: 4,
            request_id: b"id",
            fingerprint: &[9; FINGERPRINT_BYTES],
            ..put(5, b"key", b"value")
        };
        for write in [plain, full, put(0, b"", b"")] {
            assert_eq!(Write::of(&encode(&write)).as_ref(), Some(&write));
        }
    }

    #[test]
    fn nothing_else_is_a_write() {
        let write = Write { request_id: b"id", fingerprint: &[9; FINGERPRINT_BYTES], ..put(5, b"key", b"") };
        let whole = encode(&write);
        for end in 0..whole.len() {
            assert_eq!(Write::of(&whole[..end]), None, "cut at {end}");
        }
        // The format, the name and its length, and the unknown flags.
        let heads = [0].into_iter().chain(NAME_AT - 1..ARGS_AT).map(|at| (at, 0));
        for (at, first_bit) in heads.chain([(ARGS_AT, 2)]) {
            for bit in first_bit..8 {
                let mut other = whole.clone();
                other[at] ^= 1 << bit;
                assert_eq!(Write::of(&other), None, "byte {at}, bit {bit}");
            }
        }
    }
}
