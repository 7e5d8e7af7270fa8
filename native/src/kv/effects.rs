//! The effects of a log entry on its shard besides changed rows, as far as the entry itself shows them.
//! `flotta_storage/command_registry.py` declares the effects of each command.

use super::apply::txn::key_and_id;
use super::entry::{name_and_args, Write};
use crate::proto::{bytes_in, bytes_of, Fields, Value};
use crate::schema::{
    call_done, call_round, compare, decide, effects_of, job_grant, prepare, take_entry, txn, txn_item,
    Effects, IdCommand,
};

/// Whether an entry certainly changes nothing of its shard but rows, locks and request ids. An unknown entry may
/// change more, such as the epoch. Calls `note` with each key and request id that the entry may record.
pub fn keeps_shard_state(entry: &[u8], mut note: impl FnMut(&[u8], &[u8])) -> bool {
    let mut note = |key: &[u8], request_id: &[u8]| {
        if !request_id.is_empty() {
            note(key, request_id);
        }
    };
    let Some((effects, args)) = effects_and_args(entry) else { return false };
    let is_well_formed = match effects.ids {
        None => Some(()),
        Some(IdCommand::Write1 | IdCommand::Write2) => {
            Write::of(entry).map(|write| note(write.key, write.request_id))
        }
        Some(IdCommand::Txn1 | IdCommand::Txn2 | IdCommand::Txn3) => {
            key_and_id(args).map(|(key, request_id)| note(key, request_id))
        }
        Some(IdCommand::Calls1) => note_calls(args, note),
        Some(
            IdCommand::Decide1
            | IdCommand::Decide2
            | IdCommand::Decide3
            | IdCommand::Decide4
            | IdCommand::Decide5,
        ) => {
            note(bytes_in(args, decide::KEY), bytes_in(args, decide::REQUEST_ID));
            Some(())
        }
        Some(IdCommand::Take1) => {
            for grant in bytes_of(args, take_entry::GRANTS) {
                note(bytes_in(grant, job_grant::LEASE), bytes_in(grant, job_grant::REQUEST_ID));
            }
            Some(())
        }
    };
    is_well_formed.is_some()
}

/// Calls `note` with each key that the entry may lock, and with `None` for each range. The application or a lane has
/// checked the entry, so it is well formed.
pub fn note_locks(entry: &[u8], mut note: impl FnMut(Option<&[u8]>)) {
    let Some((Effects { locks_keys: true, .. }, args)) = effects_and_args(entry) else { return };
    if bytes_of(args, prepare::QUERIES).next().is_some() {
        note(None); // a write to any key could change the result of a query
    }
    for txn in bytes_of(args, prepare::TXN) {
        for compare in bytes_of(txn, txn::COMPARES) {
            note(
                bytes_of(compare, txn_item::KEY)
                    .last()
                    .filter(|_| bytes_of(compare, compare::RANGE_END).next().is_none()),
            );
        }
        for step in bytes_of(txn, txn::SUCCESS) {
            let write = Fields(step).flatten().find_map(|(_, value)| value.bytes());
            note(write.and_then(|write| bytes_of(write, txn_item::KEY).last()));
        }
    }
}

/// Whether the entry is a step of a two-phase commit. These never wait for a lock.
pub fn is_commit_step(entry: &[u8]) -> bool {
    effects_and_args(entry).is_some_and(|(effects, _)| effects.passes_locks)
}

/// `None`: the entry is malformed, or may change anything of its shard.
fn effects_and_args(entry: &[u8]) -> Option<(Effects, &[u8])> {
    let (name, args) = name_and_args(entry)?;
    Some((effects_of(name)?, args))
}

fn note_calls(args: &[u8], mut note: impl FnMut(&[u8], &[u8])) -> Option<()> {
    for field in Fields(args) {
        if let (call_round::DONE, Value::Bytes(done)) = field? {
            let mut key = &b""[..];
            let mut request_id = &b""[..];
            for field in Fields(done) {
                match field? {
                    (call_done::KEY, Value::Bytes(found)) => key = found,
                    (call_done::REQUEST_ID, Value::Bytes(found)) => request_id = found,
                    _ => {}
                }
            }
            note(key, request_id);
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::super::entry::tests::{encode, named, put};
    use super::*;
    use crate::proto::put_bytes;

    fn ids(entry: &[u8]) -> Option<Vec<(String, String)>> {
        let mut ids = Vec::new();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        keeps_shard_state(entry, |key, id| ids.push((text(key), text(id)))).then_some(ids)
    }

    fn id(key: &str, request_id: &str) -> (String, String) {
        (key.to_owned(), request_id.to_owned())
    }

    #[test]
    fn unknown_entries_may_change_the_shard() {
        assert_eq!(ids(&encode(&put(5, b"key", b"value"))), Some(vec![]));
        let rows_only = [
            &b"kv.expire@1"[..],
            b"kv.expire@3",
            b"kv.expire@4",
            b"kv.clear@1",
            b"kv.finish@1",
            b"kv.build_index@1",
        ];
        assert!(rows_only.iter().all(|name| ids(&named(name)) == Some(vec![])));
        let others =
            [&b"kv.split@1"[..], b"kv.expire@9", b"kv.write@2", b"kv.write@1", b"kv.txn@1", b"kv.txn@9", b""];
        assert!(others.iter().all(|name| ids(&named(name)).is_none()));
        assert!(ids(b"").is_none() && ids(b"\x01").is_none() && ids(&named(b"kv.expire@1")[..15]).is_none());
        let mut other_format = named(b"kv.expire@1");
        other_format[0] = 2;
        assert!(ids(&other_format).is_none());
    }

    #[test]
    fn request_ids_are_found_wherever_they_are_recorded() {
        let write = Write { request_id: b"1", fingerprint: &[1; 16], ..put(5, b"key", b"value") };
        assert_eq!(ids(&encode(&write)), Some(vec![id("key", "1")]));
        let txn = [&named(b"kv.txn@1")[..], &[0; 9], &[0, 3, 0, 2], b"key", b"id", &[7; 16], b"txn"].concat();
        assert_eq!(ids(&txn), Some(vec![id("key", "id")]));
        assert_eq!(ids(&txn[..txn.len() - 20]), None, "its id is cut");
        let mut calls = named(b"kv.calls@1");
        for (key, request_id) in [(&b"a"[..], &b"1"[..]), (b"b", b""), (b"c", b"3")] {
            let mut done = Vec::new();
            for (field, text) in [(1, key), (2, request_id), (3, b"fingerprint")] {
                put_bytes(&mut done, field, text);
            }
            put_bytes(&mut calls, 2, b"a key that was read");
            put_bytes(&mut calls, call_round::DONE, &done);
        }
        assert_eq!(ids(&calls), Some(vec![id("a", "1"), id("c", "3")]));
        calls.push(0);
        assert_eq!(ids(&calls), None);
        let mut take = named(b"kv.take@1");
        for (lease, request_id) in [(&b"a"[..], &b"1"[..]), (b"b", b""), (b"c", b"3")] {
            let mut grant = Vec::new();
            put_bytes(&mut grant, job_grant::LEASE, lease);
            put_bytes(&mut grant, job_grant::REQUEST_ID, request_id);
            put_bytes(&mut take, take_entry::GRANTS, &grant);
        }
        assert_eq!(ids(&take), Some(vec![id("a", "1"), id("c", "3")]));
    }
}
