//! The segments that the log needs, so that another thread can check that their files still exist.
//!
//! A write to an open file succeeds after the file was deleted or truncated, so the log itself would not notice.
//!
//! Invariant: a segment is in the range only after its file has its name, and leaves it before the log deletes the file.

use super::files::Files;
use super::segment::{self, Header, HEADER_BYTES};
use std::io::ErrorKind::{NotADirectory, NotFound, UnexpectedEof};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::Arc;

pub struct NeededSegments {
    files: Arc<dyn Files>,
    oldest: AtomicU64,
    newest: AtomicU64,
}

impl NeededSegments {
    pub fn new(files: Arc<dyn Files>, oldest: u64, newest: u64) -> NeededSegments {
        NeededSegments { files, oldest: oldest.into(), newest: newest.into() }
    }

    pub fn add(&self, newest: u64) {
        self.newest.store(newest, SeqCst);
    }

    pub fn release(&self, oldest: u64) {
        self.oldest.store(oldest + 1, SeqCst);
    }

    /// The path of a needed segment that was deleted, truncated or overwritten. Blocks.
    pub fn find_lost(&self) -> Option<String> {
        let mut numbers = self.oldest.load(SeqCst)..=self.newest.load(SeqCst);
        let lost = numbers.find(|number| self.is_lost(*number) && *number >= self.oldest.load(SeqCst))?;
        Some(self.files.describe(&segment::name(lost)))
    }

    /// Other errors, such as too many open files, prove nothing about the file.
    fn is_lost(&self, number: u64) -> bool {
        let mut header = [0; HEADER_BYTES];
        match self.files.open(&segment::name(number)).and_then(|file| file.read_at(0, &mut header)) {
            Ok(()) => Header::decode(&header).is_none(),
            Err(error) => matches!(error.kind(), NotFound | NotADirectory | UnexpectedEof),
        }
    }
}
