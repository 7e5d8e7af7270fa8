//! The input is a shard's log entry of any command.
//!
//! The Raft host answers puts early, by what `effects` finds in the entries before them. So `effects` must miss no
//! request id and no lock that applying an entry would record.

use flotta_native::fast_path::step_checks::plain_part;
use flotta_native::fast_path::txn_checks::simple_part;
use flotta_native::kv::changes::{encode, Record, Wanted};
use flotta_native::kv::effects::{is_commit_step, keeps_shard_state, note_locks};
use flotta_native::kv::entry::{number, stamp_ms, Write, FORMAT, NAME_AT};
use flotta_native::kv::txn::txn_entry;
use flotta_native::messages::Decide;
use flotta_native::proto::{bytes_in, bytes_of, number_in};
use flotta_native::schema::kind;

pub fn check(entry: &[u8]) {
    let mut ids = Vec::new();
    let mut locks = Vec::new();
    let is_known = keeps_shard_state(entry, |key, request_id| ids.push((key.to_vec(), request_id.to_vec())));
    note_locks(entry, |key| locks.push(key.map(<[u8]>::to_vec)));
    let stamp_ms = stamp_ms(entry);
    let is_step = is_commit_step(entry);
    let is_noted = |key: &[u8], id: &[u8]| id.is_empty() || ids.contains(&(key.to_vec(), id.to_vec()));
    let args_of = |name: &str| {
        let named = entry.get(NAME_AT - 1..).filter(|_| entry[0] == FORMAT)?;
        named.strip_prefix(&[name.len() as u8])?.strip_prefix(name.as_bytes())
    };
    let prepare = args_of("kv.prepare@1").or(args_of("kv.prepare@2")).or(args_of("kv.prepare@4"));
    assert!(locks.is_empty() || prepare.is_some() || args_of("kv.prepare@3").is_some());
    if let Some(write) = Write::of(entry) {
        assert!(is_known && !is_step && is_noted(write.key, write.request_id) && stamp_ms == write.stamp_ms);
        check_change(entry, &write);
    } else if let Some((_, txn)) = prepare.and_then(|args| plain_part(kind::PREPARE, args)) {
        let keys = simple_part(txn, usize::MAX).map_or(Vec::new(), |txn| txn.keys);
        assert!(is_step && keys.iter().all(|key| locks.contains(&Some(key.to_vec()))));
    } else if let Some(args) = args_of("kv.decide@1").filter(|args| plain_part(kind::DECIDE, args).is_some())
    {
        let decide = Decide(args);
        assert!(is_step && (decide.request_id().is_empty() || is_noted(decide.key(), decide.request_id())));
    } else if let Some(round) = args_of("kv.calls@1").filter(|_| is_known) {
        assert!(bytes_of(round, 8).all(|call| is_noted(bytes_in(call, 1), bytes_in(call, 2))));
    } else if let Some(args) = args_of("kv.txn@1").filter(|_| is_known) {
        let [(key, id)] = &ids[..] else { return assert_eq!(args[11..13], [0, 0], "the id is missed") };
        // Round trip from the epoch to the end of the request id.
        let epoch_at = entry.len() - args.len() + 1;
        let span = epoch_at..epoch_at + 12 + key.len() + id.len();
        assert_eq!(txn_entry(stamp_ms, number(entry, epoch_at), key, id, b"", 0)[span.clone()], entry[span]);
    }
}

/// A watch delivers what was written.
fn check_change(entry: &[u8], write: &Write<'_>) {
    let record =
        Record { entries: &[entry], created_ms: &[1], refused: &[], first_revision: 5, before_ms: 0 };
    let wanted = Wanted { after: 0, shard_index: 0, shard_count: 1, bytes: 0, is_empty: true };
    let expire_ms =
        if write.delete || write.ttl_ms == 0 { Some(0) } else { write.stamp_ms.checked_add(write.ttl_ms) };
    let Some(changes) = encode(&record, wanted) else { return assert_eq!(expire_ms, None) };
    let row = bytes_in(bytes_in(&changes.messages, 1), 5);
    assert_eq!((bytes_in(row, 1), number_in(row, 3) == 1), (write.key, write.delete));
    assert_eq!(bytes_in(row, 2), if write.delete { b"" } else { write.value });
    assert_eq!(Some(number_in(row, 7)), expire_ms);
}
