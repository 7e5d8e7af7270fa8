//! The durable log of all replicas of a node: segment files with frames of records, and a sync for each frame.
//!
//! Each flush of records deletes the oldest segments, up to the first one with an entry that some group needs. Example:
//! a needed entry in segment 3 also keeps segments 4 and 5. Which entries a group needs is decided in
//! `flotta_consensus/core/log_compaction.py`.
//!
//! Invariants:
//! - A frame is written only when the one before it is durable. So at most one frame is unsynced, and recovery can
//!   distinguish a torn last frame from corruption of earlier ones. Records that need no sync, such as a commit index,
//!   wait for the next frame.
//! - The first frame of a segment begins with a checkpoint: the states of all groups, and all tombstones. So older
//!   segments are needed only for their entries. They are deleted only after the checkpoint is durable.
//! - Groups without writes do not keep old segments forever: while the log is long and less than half of it is needed,
//!   each new segment begins with some of the oldest entries, written again.
//! - After a failed write or sync the host ends. Nothing is retried.

use super::error::{Fatal, OpenError};
use super::failpoints::{self as points, Failpoints};
use super::files::{Files, LogFile};
use super::frame;
use super::live_entries::{Change, LiveIndex};
use super::needed_segments::NeededSegments;
use super::options::Options;
use super::record::{entry_bytes, Writer};
use super::recover::{recover, Active, Recovered};
use super::segment::{self, Fill, Header};
use super::store::Store;
use super::sync_times::SyncTimes;
use raft::eraftpb::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

/// The first segment is small. Each next one is four times as large, up to the configured size.
const FIRST_SEGMENT_BYTES: u64 = 4 << 20;
const GROWTH: u64 = 4;
/// With no more segments than this, the log asks for no compaction and rewrites no entries, since most are soon
/// compacted anyway.
const SEGMENTS_SPARED: usize = 2;
/// Rewritten entries take at most about 1 / `REWRITE_SHARE` of a new segment.
const REWRITE_SHARE: u64 = 4;
const WIPE_BYTES: usize = 1 << 20;
const PAGE_BYTES: u64 = 4096;
/// Written zeros spare each sync an update of the file's metadata, but double the bytes that reach the disk. After
/// frames of this mean size, the next segment is only allocated. Smaller frames there write this many zeros ahead.
const BULK_FRAME_BYTES: u64 = 128 << 10;

#[cfg_attr(feature = "python", pyo3::pyclass(frozen, get_all, module = "flotta_native"))]
#[derive(Debug, Default, Clone, Copy)]
pub struct LogStats {
    pub frames: u64,
    pub syncs: u64,
    pub bytes: u64,
    pub segments: u64,
    pub rotations: u64,
    pub removed: u64,
    pub rewritten_entries: u64,
    /// How often the mailbox has woken the application. The log itself leaves this at 0.
    pub wakes: u64,
}

/// The source of checkpoints: the groups' states after the records of the next frame.
pub trait Checkpoint {
    fn write(&self, writer: &mut Writer<'_>);
    fn store(&self, group: u64) -> Option<&Store>;
    /// The bytes of all entries that are still needed.
    fn live_bytes(&self) -> u64;
}

/// The next segment, and whether its zeros were written.
type Spare = JoinHandle<io::Result<(Box<dyn LogFile>, bool)>>;

pub struct Log {
    files: Arc<dyn Files>,
    failpoints: Failpoints,
    segment_bytes: u64,
    background: bool,
    salt: u64,
    header: Header,
    file: Box<dyn LogFile>,
    offset: u64,
    /// The active segment may be only allocated from here on.
    written_until: u64,
    /// The statistics when this process began to write the active segment.
    stats_before: LogStats,
    next_sequence: u64,
    /// The active segment is empty, so the next frame needs a checkpoint.
    fresh: bool,
    /// Bytes written, by segment.
    segments: BTreeMap<u64, u64>,
    live: LiveIndex,
    /// Room for a frame header, then the records of the next frame.
    buffer: Vec<u8>,
    changes: Vec<Change>,
    spare: Option<Spare>,
    stats: LogStats,
    sync_times: Arc<SyncTimes>,
    needed: Arc<NeededSegments>,
}

/// A log and its content, after it was opened.
pub struct Opened {
    pub log: Log,
    pub groups: BTreeMap<u64, super::recover::Replayed>,
    pub tombstones: BTreeMap<u64, BTreeSet<u64>>,
    pub node_num: Option<u32>,
    /// The number of this start of the host. It is greater than each one that a message has carried.
    pub incarnation: u64,
}

impl Log {
    pub fn open(
        files: Arc<dyn Files>,
        options: &Options,
        salt: u64,
        failpoints: Failpoints,
    ) -> Result<Opened, OpenError> {
        for name in files.list()?.iter().filter(|name| segment::is_leftover(name)) {
            files.remove(name)?;
        }
        let found = recover(&*files)?;
        for number in &found.unused {
            files.remove(&segment::name(*number))?;
        }
        files.sync_dir()?;
        let salt = super::mix(salt ^ super::mix(found.incarnation ^ found.next_sequence));
        let (header, file, offset) = match found.active {
            Some(active) => (active.header, clean_tail(&*files, active, &found.last_frame)?, active.offset),
            None => {
                let capacity = options.segment_bytes.min(FIRST_SEGMENT_BYTES);
                let header = Header { number: 1, salt: super::mix(salt ^ 1), capacity };
                (header, segment::create(&*files, header, Fill::AtOnce)?, segment::HEADER_BYTES as u64)
            }
        };
        let Recovered {
            groups, tombstones, node_num, incarnation, live, mut segments, next_sequence, ..
        } = found;
        segments.insert(header.number, offset);
        let oldest = segments.keys().next().copied().unwrap_or(header.number);
        let log = Log {
            needed: Arc::new(NeededSegments::new(files.clone(), oldest, header.number)),
            files,
            failpoints,
            segment_bytes: options.segment_bytes,
            background: options.background,
            salt,
            header,
            file,
            offset,
            written_until: if options.background && header.number > 1 { offset } else { header.capacity },
            stats_before: LogStats::default(),
            next_sequence,
            fresh: offset == segment::HEADER_BYTES as u64,
            segments,
            live,
            buffer: vec![0; frame::HEADER_BYTES],
            changes: Vec::new(),
            spare: None,
            stats: LogStats::default(),
            sync_times: Arc::default(),
        };
        Ok(Opened { log, groups, tombstones, node_num, incarnation: incarnation + 1 })
    }

    pub fn stats(&self) -> LogStats {
        LogStats { segments: self.segments.len() as u64, ..self.stats }
    }

    pub fn files(&self) -> &dyn Files {
        &*self.files
    }

    pub fn sync_times(&self) -> &Arc<SyncTimes> {
        &self.sync_times
    }

    pub fn needed_segments(&self) -> &Arc<NeededSegments> {
        &self.needed
    }

    /// Adds records to the next frame. A record that adds or removes entries also needs a `note`.
    pub fn writer(&mut self) -> Writer<'_> {
        Writer(&mut self.buffer)
    }

    pub fn note(&mut self, change: Change) {
        self.changes.push(change);
    }

    pub fn append(&mut self, group: u64, entries: &[Entry]) {
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            self.writer().append(group, entries);
            self.note(Change::Appended { group, first: first.index, last: last.index });
        }
    }

    /// Whether records wait for the next frame.
    pub fn has_records(&self) -> bool {
        self.buffer.len() > frame::HEADER_BYTES
    }

    /// (group, last index) for each group with needed entries in the oldest segment, if there are many segments.
    pub fn pinning(&self) -> Vec<(u64, u64)> {
        match self.segments.keys().next().copied() {
            Some(oldest) if self.segments.len() > SEGMENTS_SPARED => {
                self.live.in_segment(oldest).into_iter().map(|(group, _, last)| (group, last)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Write the waiting records as one frame and make it durable. Returns whether this began a new segment.
    pub fn flush(&mut self, source: &dyn Checkpoint) -> Result<bool, Fatal> {
        if !self.has_records() {
            return Ok(false);
        }
        self.sync_times.begin();
        self.failpoints.pass(points::BEFORE_APPEND)?;
        let needed = frame::frame_bytes(self.buffer.len() - frame::HEADER_BYTES) as u64;
        let rotate = !self.fresh && self.offset + needed > self.header.capacity;
        if rotate {
            self.rotate()?;
        }
        if self.fresh {
            self.put_checkpoint_first(source);
        }
        self.write_frame()?;
        for change in std::mem::take(&mut self.changes) {
            self.live.apply(change, self.header.number);
        }
        self.remove_dead_segments()?;
        self.sync_times.end();
        self.prepare_spare();
        Ok(rotate)
    }

    fn write_frame(&mut self) -> Result<(), Fatal> {
        if self.buffer.len() - frame::HEADER_BYTES > u32::MAX as usize {
            return Err(Fatal::Broken(format!("a log frame of {} bytes", self.buffer.len())));
        }
        frame::seal(&mut self.buffer, self.next_sequence, self.header.salt);
        let files = &self.files;
        let number = self.header.number;
        let failed = |what: &str, error: io::Error| {
            Fatal::disk(&format!("{what} {}", files.describe(&segment::name(number))), &error)
        };
        // A write that ends inside an uncached page makes the kernel read that page from the disk first. So the
        // zeros after the frame are written again, up to the end of their page.
        let length = self.buffer.len();
        let end = self.offset + length as u64;
        let pads_ahead = end > self.written_until && (length as u64) < BULK_FRAME_BYTES;
        let padded_end = (end + if pads_ahead { BULK_FRAME_BYTES } else { 0 }).next_multiple_of(PAGE_BYTES);
        let zeros = padded_end.min(self.header.capacity).saturating_sub(end);
        self.written_until = self.written_until.max(padded_end);
        self.buffer.resize(length + zeros as usize, 0);
        self.file.write_at(self.offset, &self.buffer).map_err(|error| failed("writing", error))?;
        self.buffer.truncate(length);
        self.failpoints.pass(points::AFTER_APPEND)?;
        self.failpoints.pass(points::BEFORE_SYNC)?;
        let began = Instant::now();
        self.file.sync().map_err(|error| failed("syncing", error))?;
        self.sync_times.ended.add(began.elapsed());
        self.failpoints.pass(points::AFTER_SYNC)?;
        self.stats.syncs += 1;
        self.stats.frames += 1;
        self.stats.bytes += self.buffer.len() as u64;
        self.offset += self.buffer.len() as u64;
        self.segments.insert(self.header.number, self.offset);
        self.next_sequence += 1;
        self.fresh = false;
        self.buffer.truncate(frame::HEADER_BYTES);
        Ok(())
    }

    /// Begin a new segment. The old one is already durable.
    fn rotate(&mut self) -> Result<(), Fatal> {
        self.failpoints.pass(points::BEFORE_ROTATE)?;
        let next = self.next_header();
        let made = match self.spare.take() {
            Some(spare) => spare.join().unwrap_or_else(|_| Err(io::Error::other("preparing it panicked"))),
            None => segment::create(&*self.files, next, Fill::AtOnce).map(|file| (file, true)),
        };
        let (file, has_zeros) = made.map_err(|error| {
            Fatal::disk(&format!("making {}", self.files.describe(&segment::name(next.number))), &error)
        })?;
        self.header = next;
        self.written_until = if has_zeros { next.capacity } else { 0 };
        self.stats_before = self.stats;
        self.file = file;
        self.offset = segment::HEADER_BYTES as u64;
        self.fresh = true;
        self.segments.insert(next.number, 0);
        self.needed.add(next.number);
        self.stats.rotations += 1;
        self.failpoints.pass(points::AFTER_ROTATE)
    }

    fn next_header(&self) -> Header {
        let number = self.header.number + 1;
        let capacity = (self.header.capacity * GROWTH).min(self.segment_bytes);
        Header { number, salt: super::mix(self.salt ^ number), capacity }
    }

    /// Put the checkpoint and rewritten entries before the records of the round, in the same frame. The checkpoint has
    /// the states after these records, so replaying them only adds the round's entries.
    fn put_checkpoint_first(&mut self, source: &dyn Checkpoint) {
        let round = self.buffer.split_off(frame::HEADER_BYTES);
        source.write(&mut Writer(&mut self.buffer));
        let spared = SEGMENTS_SPARED as u64 * self.header.capacity;
        // Rewrite only if less than half of the log is needed: then a few old entries keep large segments.
        if self.segments.values().sum::<u64>() > 2 * source.live_bytes() + spared {
            self.rewrite_oldest(source);
        }
        self.buffer.extend_from_slice(&round);
    }

    fn rewrite_oldest(&mut self, source: &dyn Checkpoint) {
        let mut budget = (self.header.capacity / REWRITE_SHARE) as i64;
        let mut moved = Vec::new();
        let candidates: Vec<u64> =
            self.segments.keys().copied().filter(|number| *number != self.header.number).collect();
        'segments: for oldest in candidates {
            for (group, first, last) in self.live.in_segment(oldest) {
                let Some(store) = source.store(group) else { continue };
                let mut chosen: Vec<&Entry> = Vec::new();
                for entry in store.range(first, last) {
                    if budget <= 0 {
                        break;
                    }
                    budget -= entry_bytes(entry) as i64;
                    chosen.push(entry);
                }
                if let (Some(first), Some(last)) = (chosen.first(), chosen.last()) {
                    moved.push(Change::Rewritten { group, first: first.index, last: last.index });
                    self.stats.rewritten_entries += chosen.len() as u64;
                    Writer(&mut self.buffer).rewrite(group, chosen.into_iter());
                }
                if budget <= 0 {
                    break 'segments;
                }
            }
        }
        self.changes.splice(0..0, moved);
    }

    fn remove_dead_segments(&mut self) -> Result<(), Fatal> {
        let keep = self.live.oldest().unwrap_or(u64::MAX).min(self.header.number);
        while let Some(oldest) = self.segments.keys().next().copied().filter(|oldest| *oldest < keep) {
            self.failpoints.pass(points::BEFORE_SEGMENT_REMOVE)?;
            let name = segment::name(oldest);
            self.needed.release(oldest);
            // The oldest first, and each durably, so that no crash leaves a gap.
            self.files
                .remove(&name)
                .and_then(|()| self.files.sync_dir())
                .map_err(|error| Fatal::disk(&format!("removing {}", self.files.describe(&name)), &error))?;
            self.segments.remove(&oldest);
            self.stats.removed += 1;
        }
        Ok(())
    }

    fn prepare_spare(&mut self) {
        if self.background && self.spare.is_none() && self.offset > self.header.capacity / 2 {
            let files = self.files.clone();
            let header = self.next_header();
            let now = self.stats;
            let before = self.stats_before;
            let writes_zeros = now.bytes - before.bytes < (now.frames - before.frames) * BULK_FRAME_BYTES;
            let fill = if writes_zeros { Fill::InPieces } else { Fill::Allocated };
            let make = move || segment::create(&*files, header, fill).map(|file| (file, writes_zeros));
            // If no thread can start, `rotate` makes the segment.
            self.spare = std::thread::Builder::new().name("flotta-log".into()).spawn(make).ok();
        }
    }

    /// Wait for the thread that creates the next segment, so that another log can open the directory.
    pub fn join_spare(&mut self) {
        if let Some(spare) = self.spare.take() {
            // A failure loses nothing: the segment has no frame, and is created again when it is needed.
            let _ = spare.join();
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.join_spare();
    }
}

/// Write the last frame again, overwrite the rest of a torn one with zeros, and sync.
///
/// The last frame may have been read from the page cache alone. A sync would not always write it: after a failed write
/// Linux marks the pages as clean, and no later sync writes them. Only the last frame can be such a one, since the
/// error has ended the host.
fn clean_tail(
    files: &dyn Files,
    active: Active,
    last_frame: &(u64, Vec<u8>),
) -> io::Result<Box<dyn LogFile>> {
    let file = files.open(&segment::name(active.header.number))?;
    file.write_at(last_frame.0, &last_frame.1)?;
    let zeros = vec![0u8; WIPE_BYTES.min(active.dirty_until.saturating_sub(active.offset) as usize)];
    let mut offset = active.offset;
    while offset < active.dirty_until {
        let length = zeros.len().min((active.dirty_until - offset) as usize);
        file.write_at(offset, &zeros[..length])?;
        offset += length as u64;
    }
    file.sync()?;
    Ok(file)
}
