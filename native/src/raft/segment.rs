//! Segment files of the log: names, header and creation.
//!
//! A segment with its final name has a durable header and durable zeros up to its capacity. So later syncs write no
//! file metadata, unless a frame is longer than the segment, or the zeros were only allocated. Each segment has a
//! random salt, which is part of the checksums of its frames.

use super::files::{Files, LogFile};
use std::io;

pub const HEADER_BYTES: usize = 64;
const MAGIC: &[u8; 8] = b"FLOTLOG1";
const ZEROS_BYTES: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    pub number: u64,
    pub salt: u64,
    /// The length with which the file is made, header included. A longer frame makes it longer.
    pub capacity: u64,
}

pub fn name(number: u64) -> String {
    format!("{number:016x}.log")
}

pub fn number_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

pub fn is_leftover(name: &str) -> bool {
    name.ends_with(".log.new")
}

impl Header {
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0u8; HEADER_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..16].copy_from_slice(&self.number.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.salt.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.capacity.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..32]);
        bytes[32..36].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub fn decode(content: &[u8]) -> Option<Header> {
        let bytes = content.get(..HEADER_BYTES)?;
        let number = |at: usize| bytes[at..at + 8].try_into().ok().map(u64::from_le_bytes);
        let crc = u32::from_le_bytes(bytes[32..36].try_into().ok()?);
        if &bytes[..8] != MAGIC || crc32c::crc32c(&bytes[..32]) != crc {
            return None;
        }
        Some(Header { number: number(8)?, salt: number(16)?, capacity: number(24)? })
    }
}

/// How a new segment gets its zeros.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fill {
    AtOnce,
    /// While the log is in use. Its syncs, and so all requests, wait behind whatever the disk has been given.
    InPieces,
    /// If the file system cannot allocate space, it is filled in pieces.
    Allocated,
}

fn fill_with_zeros(file: &dyn LogFile, bytes: u64, fill: Fill) -> io::Result<()> {
    if fill == Fill::Allocated && file.allocate(bytes) {
        return Ok(());
    }
    let zeros = vec![0u8; ZEROS_BYTES.min(bytes as usize)];
    for offset in (0..bytes).step_by(ZEROS_BYTES) {
        if offset > 0 && fill != Fill::AtOnce {
            file.sync()?;
        }
        file.write_at(offset, &zeros[..zeros.len().min((bytes - offset) as usize)])?;
    }
    Ok(())
}

/// Create a segment durably.
pub fn create(files: &dyn Files, header: Header, fill: Fill) -> io::Result<Box<dyn LogFile>> {
    let temporary = format!("{}.new", name(header.number));
    let name = name(header.number);
    let file = files.create(&temporary)?;
    fill_with_zeros(&*file, header.capacity, fill)?;
    file.write_at(0, &header.encode())?;
    file.sync()?;
    files.rename(&temporary, &name)?;
    files.sync_dir()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    /// The bytes that were written between its syncs.
    struct SyncedFile(RefCell<Vec<usize>>);

    impl LogFile for SyncedFile {
        fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
            assert_eq!(offset as usize, self.0.borrow().iter().sum::<usize>());
            *self.0.borrow_mut().last_mut().unwrap() += bytes.len();
            Ok(())
        }

        fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn sync(&self) -> io::Result<()> {
            self.0.borrow_mut().push(0);
            Ok(())
        }
    }

    #[test]
    fn spare_segment_reaches_the_disk_in_pieces() {
        let bytes = 2 * ZEROS_BYTES + 5;
        let pieces_of = |fill| {
            let file = SyncedFile(RefCell::new(vec![0]));
            fill_with_zeros(&file, bytes as u64, fill).unwrap();
            file.0.into_inner()
        };
        assert_eq!(pieces_of(Fill::AtOnce), [bytes]);
        assert_eq!(pieces_of(Fill::InPieces), [ZEROS_BYTES, ZEROS_BYTES, 5]);
        assert_eq!(pieces_of(Fill::Allocated), [ZEROS_BYTES, ZEROS_BYTES, 5]);
    }

    #[test]
    fn header_and_name_read_back() {
        let header = Header { number: 0x2a, salt: 7, capacity: 1 << 20 };
        assert_eq!(Header::decode(&header.encode()), Some(header));
        assert_eq!(number_of(&name(0x2a)), Some(0x2a));
        assert_eq!(number_of("LOCK"), None);
        for at in 0..36 {
            let mut bytes = header.encode();
            bytes[at] ^= 1;
            assert_eq!(Header::decode(&bytes), None, "byte {at}");
        }
    }
}
