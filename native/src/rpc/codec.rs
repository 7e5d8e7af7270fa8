//! Compresses and decompresses messages within limits.
//!
//! A decompressor stops at its limit, whatever the message claims. A decompression bomb therefore costs no more than
//! that.

use super::status::{Status, INTERNAL, RESOURCE_EXHAUSTED};
pub use crate::proto::PREFIX_BYTES;
use bytes::{BufMut, Bytes, BytesMut};
use std::io::{self, Read};

pub const ACCEPT_ENCODING: &str = "identity,gzip,deflate,zstd,snappy";
/// Longer messages are compressed and decompressed on another thread.
pub const INLINE_BYTES_MAX: usize = 64 << 10;
/// A small message that becomes longer than this is decompressed on another thread.
pub const INLINE_UNPACKED_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Identity,
    Gzip,
    Deflate,
    Zstd,
    Snappy,
}

impl Encoding {
    pub const ALL: [Encoding; 5] =
        [Encoding::Identity, Encoding::Gzip, Encoding::Deflate, Encoding::Zstd, Encoding::Snappy];

    pub fn parse(name: &[u8]) -> Option<Encoding> {
        Encoding::ALL.into_iter().find(|encoding| encoding.name().as_bytes() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Encoding::Identity => "identity",
            Encoding::Gzip => "gzip",
            Encoding::Deflate => "deflate",
            Encoding::Zstd => "zstd",
            Encoding::Snappy => "snappy",
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Unpack {
    /// The message is longer than the limit.
    TooBig,
    Corrupt(String),
}

impl Unpack {
    pub fn status(self, bytes_max: usize) -> Status {
        match self {
            Unpack::TooBig => Status::new(
                RESOURCE_EXHAUSTED,
                format!("message is larger than max when unpacked: the limit is {bytes_max}"),
            ),
            Unpack::Corrupt(text) => Status::new(INTERNAL, format!("a message cannot be unpacked: {text}")),
        }
    }
}

fn read_bounded(reader: impl Read, bytes_max: usize) -> Result<Vec<u8>, Unpack> {
    let mut out = Vec::new();
    let read = reader.take(bytes_max as u64 + 1).read_to_end(&mut out);
    read.map_err(|error| Unpack::Corrupt(error.to_string()))?;
    if out.len() > bytes_max {
        return Err(Unpack::TooBig);
    }
    Ok(out)
}

pub fn unpack(encoding: Encoding, packed: &[u8], bytes_max: usize) -> Result<Vec<u8>, Unpack> {
    match encoding {
        Encoding::Identity => {
            Err(Unpack::Corrupt("it is flagged as compressed, without an encoding".to_owned()))
        }
        Encoding::Gzip => read_bounded(flate2::bufread::MultiGzDecoder::new(packed), bytes_max),
        Encoding::Deflate => read_bounded(flate2::bufread::ZlibDecoder::new(packed), bytes_max),
        Encoding::Snappy => read_bounded(snap::read::FrameDecoder::new(packed), bytes_max),
        Encoding::Zstd => unpack_zstd(packed, bytes_max),
    }
}

/// A frame that announces too long a content is refused at once. The window that a frame asks for costs only address
/// space, and zstd limits it.
fn unpack_zstd(packed: &[u8], bytes_max: usize) -> Result<Vec<u8>, Unpack> {
    match zstd::zstd_safe::get_frame_content_size(packed) {
        Ok(Some(size)) if size > bytes_max as u64 => return Err(Unpack::TooBig),
        _ => (),
    }
    let decoder = zstd::stream::read::Decoder::with_buffer(packed);
    read_bounded(decoder.map_err(|error| Unpack::Corrupt(error.to_string()))?, bytes_max)
}

/// Append the compressed payload to `out`. Returns its length.
pub fn pack(encoding: Encoding, payload: &[u8], out: &mut Vec<u8>) -> io::Result<usize> {
    let level = flate2::Compression::fast();
    match encoding {
        Encoding::Identity => Err(io::Error::other("there is nothing to compress with")),
        Encoding::Gzip => flate2::bufread::GzEncoder::new(payload, level).read_to_end(out),
        Encoding::Deflate => flate2::bufread::ZlibEncoder::new(payload, level).read_to_end(out),
        Encoding::Snappy => snap::read::FrameEncoder::new(payload).read_to_end(out),
        Encoding::Zstd => zstd::stream::read::Encoder::with_buffer(payload, 1)?.read_to_end(out),
    }
}

/// An uncompressed message with its prefix.
pub fn frame(payload: &[u8]) -> Bytes {
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + payload.len());
    framed.put_u8(0);
    framed.put_u32(payload.len() as u32);
    framed.put_slice(payload);
    framed.freeze()
}

/// Compress a framed message if that makes it shorter.
pub fn packed_frame(encoding: Encoding, framed: Bytes) -> Bytes {
    let mut out = Vec::with_capacity(framed.len() / 2 + 64);
    out.extend_from_slice(&[0; PREFIX_BYTES]);
    match pack(encoding, &framed[PREFIX_BYTES..], &mut out) {
        Ok(packed_bytes) if out.len() < framed.len() => {
            out[0] = 1;
            out[1..PREFIX_BYTES].copy_from_slice(&(packed_bytes as u32).to_be_bytes());
            out.into()
        }
        _ => framed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKING: [Encoding; 4] = [Encoding::Gzip, Encoding::Deflate, Encoding::Zstd, Encoding::Snappy];

    #[test]
    fn every_encoding_round_trips() {
        for encoding in PACKING {
            assert_eq!(Encoding::parse(encoding.name().as_bytes()), Some(encoding));
            for size in [64, 4_096, 200_000, 3 << 20] {
                let payload: Vec<u8> = (0..size).map(|i| (i / 40 % 251) as u8).collect();
                let packed = packed_frame(encoding, frame(&payload));
                assert_eq!(packed[0], 1, "{encoding:?} {size}");
                let length = u32::from_be_bytes(packed[1..5].try_into().unwrap()) as usize;
                assert_eq!(length, packed.len() - PREFIX_BYTES);
                assert_eq!(unpack(encoding, &packed[PREFIX_BYTES..], size).unwrap(), payload);
                assert_eq!(unpack(encoding, &packed[PREFIX_BYTES..], size - 1), Err(Unpack::TooBig));
            }
        }
    }

    #[test]
    fn incompressible_data_stays_uncompressed() {
        let framed = frame(b"a\x07\xf3k");
        for encoding in PACKING {
            assert_eq!(packed_frame(encoding, framed.clone()), framed);
        }
        assert_eq!(packed_frame(Encoding::Identity, framed.clone()), framed);
    }

    #[test]
    fn decompression_bomb_stops_at_the_limit() {
        for encoding in PACKING {
            let bomb = packed_frame(encoding, frame(&vec![0; 64 << 20]));
            assert!(bomb.len() < 4 << 20, "{encoding:?}: {}", bomb.len());
            assert_eq!(unpack(encoding, &bomb[PREFIX_BYTES..], 1 << 20), Err(Unpack::TooBig));
        }
    }

    #[test]
    fn garbage_and_cut_off_input_is_corrupt() {
        for encoding in PACKING {
            assert!(
                matches!(unpack(encoding, b"\xff\x06garbage..", 1_000), Err(Unpack::Corrupt(_))),
                "{encoding:?}"
            );
            let packed = packed_frame(encoding, frame(&[7; 9_000]));
            let cut = &packed[PREFIX_BYTES..packed.len() - 3];
            assert!(matches!(unpack(encoding, cut, 10_000), Err(Unpack::Corrupt(_))), "{encoding:?} cut");
        }
        assert!(matches!(unpack(Encoding::Identity, b"x", 9), Err(Unpack::Corrupt(_))));
    }

    #[test]
    fn zstd_may_not_ask_for_more_than_the_bound() {
        // Headers of frames: a window of 2 GiB and an empty last block; 1 GiB of content.
        let window = [0x28, 0xb5, 0x2f, 0xfd, 0x00, 0xa8, 0x01, 0x00, 0x00];
        assert!(matches!(unpack(Encoding::Zstd, &window, 1 << 20), Err(Unpack::Corrupt(_))));
        let content = [0x28, 0xb5, 0x2f, 0xfd, 0xa0, 0x00, 0x00, 0x00, 0x40, 0x01, 0x00, 0x00];
        assert_eq!(unpack(Encoding::Zstd, &content, 1 << 20), Err(Unpack::TooBig));
    }
}
