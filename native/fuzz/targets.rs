//! What is fuzzed: every decoder of bytes that come from outside the process, one function or module each.
//!
//! `cargo fuzz` runs them (`make fuzz`), and so does `tests/suite/fuzz_corpus.rs` in every test run, without a fuzzer.
//! A target must neither panic nor take more memory than its input explains. Where a checksum stands before a
//! decoder, the target makes a right one, or nothing would ever come past it.
#![allow(dead_code)]

#[path = "targets/applier.rs"]
pub mod applier;
#[path = "targets/fast_path_operations.rs"]
pub mod fast_path_operations;
#[path = "targets/fast_path_pages.rs"]
pub mod fast_path_pages;
#[path = "targets/fast_path_replies.rs"]
pub mod fast_path_replies;
#[path = "targets/index_entries.rs"]
pub mod index_entries;
#[path = "targets/input.rs"]
mod input;
#[path = "targets/kv_entries.rs"]
pub mod kv_entries;
#[path = "targets/kv_rows.rs"]
pub mod kv_rows;
#[path = "targets/raft_payloads.rs"]
pub mod raft_payloads;
#[path = "targets/rpc_headers.rs"]
pub mod rpc_headers;
#[path = "targets/rpc_pipeline.rs"]
pub mod rpc_pipeline;
#[path = "targets/tls_files.rs"]
pub mod tls_files;

#[allow(clippy::duplicate_mod)] // the test suite has it too, but the fuzzer is built without the suite
#[path = "../tests/suite/common/host_options.rs"]
mod host_options;

use bytes::{Bytes, BytesMut};
use flotta_native::fast_path::commit_parts::divide;
use flotta_native::fast_path::commit_request::CommitRequest;
use flotta_native::fast_path::puts::Put;
use flotta_native::fast_path::request::{read, Limits, Method, Request};
use flotta_native::fast_path::routes::Table;
use flotta_native::fast_path::scan_call::read_scan;
use flotta_native::fast_path::scan_request::PageLimits;
use flotta_native::fast_path::step_checks::{plain_part, read_finish};
use flotta_native::fast_path::txn_checks::simple_part;
use flotta_native::link::wire as link;
use flotta_native::proto::{bytes_in, Fields, Value};
use flotta_native::raft::frame::{self, Parsed};
use flotta_native::raft::record;
use flotta_native::raft::recover::recover;
use flotta_native::raft::segment::{self, Header};
use flotta_native::raft::simdisk::SimDisk;
use flotta_native::raft::wire;
use flotta_native::rpc::codec::{unpack, Encoding};
use flotta_native::rpc::deframer::Deframer;
use flotta_native::rpc::frames::Frames;
use flotta_native::schema::kind;

pub type Target = fn(&[u8]);
pub const ALL: &[(&str, Target)] = &[
    ("applier", applier::check),
    ("link_wire", link_wire),
    ("cross_shard", cross_shard),
    ("fast_path_requests", fast_path_requests),
    ("raft_wire", raft_wire),
    ("raft_frame", raft_frame),
    ("raft_record", raft_record),
    ("raft_log", raft_log),
    ("rpc_frames", rpc_frames),
    ("rpc_messages", rpc_messages),
    ("index_entries", index_entries::check),
    ("kv_entries", kv_entries::check),
    ("kv_rows", kv_rows::check),
    ("fast_path_operations", fast_path_operations::check),
    ("fast_path_pages", fast_path_pages::check),
    ("fast_path_replies", fast_path_replies::check),
    ("raft_payloads", raft_payloads::check),
    ("rpc_headers", rpc_headers::check),
    ("rpc_pipeline", rpc_pipeline::check),
    ("tls_files", tls_files::check),
];

const NODE: u32 = 2;
const SALT: u64 = 99;

const LINK_FRAME_BYTES_MAX: usize = 1 << 12;

/// What a link receives: the preface, then frames, in two pieces cut where the first byte says. However it is cut,
/// the same frames come out, and the same error.
pub fn link_wire(input: &[u8]) {
    let Some((at, stream)) = input.split_first() else { return };
    let at = usize::from(*at).min(stream.len());
    let whole = link_frames(&[stream]);
    let cut = link_frames(&[&stream[..at], &stream[at..]]);
    assert_eq!(whole, cut);
    for text in whole.iter().flatten() {
        assert!(text.len() <= 64 * (LINK_FRAME_BYTES_MAX + link::GREETING_BYTES_MAX));
    }
}

/// Every frame as it reads, and the error that ended it.
fn link_frames(pieces: &[&[u8]]) -> Vec<Result<String, String>> {
    let mut buffer = BytesMut::new();
    let mut begun = false;
    let mut found = Vec::new();
    for piece in pieces {
        buffer.extend_from_slice(piece);
        if !begun {
            match link::take_preface(&mut buffer) {
                Ok(taken) => begun = taken,
                Err(error) => return vec![Err(error.to_string())],
            }
        }
        if !begun {
            continue;
        }
        loop {
            let before = buffer.len();
            match link::take_frame(&mut buffer, LINK_FRAME_BYTES_MAX) {
                Ok(Some(frame)) => found.push(Ok(format!("{frame:?}"))),
                Ok(None) => break,
                Err(error) => {
                    found.push(Err(error.to_string()));
                    return found;
                }
            }
            assert!(buffer.len() < before);
        }
    }
    found
}

/// A frame from another host: as it is, and with its checksum made right.
pub fn raft_wire(input: &[u8]) {
    let _ = wire::decode(&Bytes::copy_from_slice(input), NODE);
    let sender = wire::sender(input);
    let mut frame = input.to_vec();
    if frame.len() >= wire::HEADER_BYTES {
        frame[8..12].copy_from_slice(&NODE.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&frame[..12]), &frame[wire::HEADER_BYTES..]);
        frame[12..16].copy_from_slice(&crc.to_le_bytes());
        let length = frame.len();
        if let Ok(inbound) = wire::decode(&frame.into(), NODE) {
            assert!(inbound.messages.len() <= length);
            assert_eq!(sender, Some(inbound.from_node));
        }
    }
}

/// The content of a segment file: every way of looking for frames in it, from every offset.
pub fn raft_frame(input: &[u8]) {
    let _ = Header::decode(input);
    for offset in 0..input.len().min(64) {
        if let Parsed::Frame { body, next } = frame::parse(input, offset, 1, SALT) {
            assert!(next > offset && body.len() <= input.len());
        }
        let _ = frame::sequence_at(input, offset, SALT);
    }
    if let Some(at) = frame::find_later(input, 0, 1, SALT) {
        assert!(at < input.len());
    }
}

/// The records of a frame whose checksum was right.
pub fn raft_record(input: &[u8]) {
    if let Some(records) = record::decode(input) {
        assert!(records.len() <= input.len());
    }
}

/// A whole log directory: segments of frames with right checksums, whose bodies are the input's.
///
/// The input is a list of `flags u8 | length u16 | body`: flag 1 begins a segment, 2 puts a checkpoint before the
/// body, 4 corrupts the frame, 8 leaves its checksum out altogether.
pub fn raft_log(input: &[u8]) {
    let disk = SimDisk::new(1);
    let mut rest = input;
    let mut segments: Vec<Vec<u8>> = Vec::new();
    let mut sequence = 1;
    while let Some((head, tail)) = rest.split_at_checked(3) {
        let length = usize::from(u16::from_le_bytes([head[1], head[2]])).min(tail.len());
        let (body, after) = tail.split_at(length);
        if segments.is_empty() || (head[0] & 1 != 0 && segments.len() < 4) {
            let header = Header { number: segments.len() as u64 + 1, salt: SALT, capacity: 1 << 16 };
            segments.push(header.encode().to_vec());
        }
        let Some(segment) = segments.last_mut() else { return };
        put_frame(segment, head[0], body, &mut sequence);
        rest = after;
    }
    for (at, content) in segments.into_iter().enumerate() {
        disk.put_file(&format!("log/{}", segment::name(at as u64 + 1)), content);
    }
    if let Ok(found) = recover(&disk.dir("log")) {
        assert!(found.next_sequence <= sequence);
    }
}

fn put_frame(segment: &mut Vec<u8>, flags: u8, body: &[u8], sequence: &mut u64) {
    let mut frame = vec![0; frame::HEADER_BYTES];
    if flags & 2 != 0 {
        record::Writer(&mut frame).checkpoint(NODE, 1);
    }
    frame.extend_from_slice(body);
    if frame.len() == frame::HEADER_BYTES {
        return;
    }
    if flags & 8 == 0 {
        frame::seal(&mut frame, *sequence, SALT);
        *sequence += 1;
    }
    if flags & 4 != 0 {
        frame[frame::HEADER_BYTES] ^= 1;
    }
    segment.extend_from_slice(&frame);
}

/// A client's request, after a byte that says by which method it came. What a storage node is asked for it is one
/// operation, and the node finds the same key and value in it.
pub fn fast_path_requests(input: &[u8]) {
    let paths = [
        "/kvdb.gateway.KvGateway/Get",
        "/kvdb.gateway.KvGateway/Put",
        "/kvdb.gateway.KvGateway/Delete",
        "/flotta.kv.v1.Kv/Batch",
        "/flotta.kv.v2.Kv/Put",
        "/flotta.txn.v1.Transactions/Commit",
        "/flotta.kv.v2.Kv/GetAll",
        "/kvdb.gateway.KvGateway/BatchGet",
    ];
    let Some((path, message)) = input.split_first() else { return };
    let Some(method) = Method::of(paths[usize::from(*path) % paths.len()]) else { return };
    let limits =
        Limits { value_bytes_max: 1 << 10, items_max: 8, batch_bytes_max: 1 << 12, has_spans: false };
    let scan = Method::of("/flotta.kv.v1.Kv/Scan").unwrap();
    let page_limits = PageLimits { rows_max: 100, bytes_max: 1 << 10 };
    if let Some((_, page, request)) = read_scan(scan, message, limits, page_limits, &Default::default()) {
        let mut frame = Vec::new();
        let range = page.request(1.0, 1.0);
        Request { value: &range, ..request }.put_into(&mut frame, b"\x1a\x01s\x20\x07", 5, 900);
        assert!(Fields(&frame).all(|field| field.is_some()));
    }
    let Some(requests) = read(method, message, limits) else { return };
    for request in requests {
        let mut frame = Vec::new();
        request.put_into(&mut frame, b"\x1a\x01s\x20\x07", 5, 900);
        let mut fields = Fields(&frame);
        let Some(Some((1, Value::Bytes(operation)))) = fields.next() else { panic!("no operation") };
        assert!(fields.next().is_none());
        assert_eq!(bytes_in(operation, 5), request.key);
        if let Some(put) = Put::read(operation) {
            assert_eq!((put.key, put.value, put.epoch), (request.key, request.value, 7));
        }
    }
}

/// A client's transaction across shards, or a step of its commit. Dividing a transaction loses no byte of it.
pub fn cross_shard(input: &[u8]) {
    let is_step =
        |kind| plain_part(kind, input).is_some_and(|(_, txn)| simple_part(txn, usize::MAX).is_some());
    let is_decide = is_step(kind::DECIDE) || is_step(kind::DECIDE_QUERIED);
    let steps = [is_step(kind::PREPARE), is_decide, read_finish(input).is_some()];
    assert!(steps.iter().filter(|is_read| **is_read).count() <= 1);
    let limits = Limits { value_bytes_max: 1 << 10, items_max: 8, batch_bytes_max: 0, has_spans: false };
    let Some(request) = CommitRequest::read(input, limits) else { return };
    let tables = request.tables.iter().map(|table| {
        let routes = vec![Default::default(), Default::default()];
        let name = String::from_utf8_lossy(table.name()).into();
        (name, Table { routes, places: vec![0, 1], ..Table::default() })
    });
    let parts = divide(input, &tables.collect()).expect("every key has a route");
    let divided: usize = parts.iter().map(|part| part.txn.len()).sum();
    assert_eq!(divided, request.tables.iter().map(|table| table.txn().len()).sum::<usize>());
}

/// What a client of the RPC server sends passes `Frames`, in two pieces cut where the first two bytes say. However it
/// is cut the same comes out, in the same length, and no more counts as idle than came.
pub fn rpc_frames(input: &[u8]) {
    let Some((at, stream)) = input.split_first_chunk::<2>() else { return };
    let at = usize::from(u16::from_be_bytes(*at)).min(stream.len());
    let whole = passed_frames(&[stream]);
    assert_eq!(whole, passed_frames(&[&stream[..at], &stream[at..]]));
    assert!(whole.len() <= stream.len() && whole.len() + 9 > stream.len());
}

fn passed_frames(pieces: &[&[u8]]) -> Vec<u8> {
    let mut frames = Frames::default();
    let mut held = Vec::new();
    let mut passed = Vec::new();
    for piece in pieces {
        held.extend_from_slice(piece);
        let back = frames.look(&mut held);
        let rest = held.split_off(held.len() - back);
        passed.append(&mut held);
        held = rest;
    }
    let counted = frames.take_counted();
    assert!(counted.idle <= counted.frames);
    passed
}

const MESSAGE_BYTES_MAX: usize = 1 << 12;
const UNPACKED_BYTES_MAX: usize = 1 << 16;

/// A request body: the first byte says how it is packed, the second where it is cut. However it is cut, the same
/// messages come out, and none is larger than allowed.
pub fn rpc_messages(input: &[u8]) {
    let Some(([packing, at], body)) = input.split_first_chunk::<2>() else { return };
    let names: [&[u8]; 5] = [b"identity", b"gzip", b"deflate", b"zstd", b"snappy"];
    let Some(encoding) = Encoding::parse(names[usize::from(*packing) % names.len()]) else { return };
    let at = usize::from(*at).min(body.len());
    assert_eq!(messages(encoding, &[body]), messages(encoding, &[&body[..at], &body[at..]]));
}

/// Every message, `None` where it cannot be unpacked; the error that ended them.
fn messages(encoding: Encoding, pieces: &[&[u8]]) -> (Vec<Option<Vec<u8>>>, Option<u32>) {
    let mut deframer = Deframer::new(MESSAGE_BYTES_MAX);
    let mut found = Vec::new();
    for piece in pieces {
        deframer.feed(Bytes::copy_from_slice(piece));
        loop {
            match deframer.take() {
                Ok(Some(frame)) if frame.compressed => {
                    let unpacked = unpack(encoding, &frame.payload, UNPACKED_BYTES_MAX).ok();
                    assert!(unpacked.as_ref().is_none_or(|message| message.len() <= UNPACKED_BYTES_MAX));
                    found.push(unpacked);
                }
                Ok(Some(frame)) => found.push(Some(frame.payload.to_vec())),
                Ok(None) => break,
                Err(status) => return (found, Some(status.code)),
            }
        }
    }
    (found, None)
}
