//! Typed protobuf messages. `MESSAGES` in `scripts/generate/native_views.py` selects them and their fields.
//!
//! A message such as `Vote` has three types:
//! - `Vote` is a view of encoded bytes. It copies and checks nothing. Each accessor scans the bytes, and returns the
//!   last value of its field, or the default. `Vote::canonical` makes a view of checked bytes.
//! - `VoteBuf` owns encoded bytes.
//! - `VoteBuilder` has the values, and encodes them as protobuf does.
//!
//! Strings are bytes here, and enums are the numbers in `schema`.

mod generated {
    include!(concat!(env!("OUT_DIR"), "/views.rs"));
}
pub use generated::*;

use crate::proto::{append, pack, put_head, put_value, unpack, Fields, Value};

/// Room for a tag and a number or a length.
const FIELD_HEAD_BYTES: usize = 12;

/// The type of each selected field of a message, by its number.
type FieldTypes = fn(u64) -> Option<(Count, Type)>;

#[derive(PartialEq)]
enum Count {
    One,
    Many,
}

enum Type {
    Bits(u32),
    Bytes,
    Text,
    /// Repeated numbers of 64 bits.
    Packed,
    Message(FieldTypes),
}

/// Whether the message has only selected fields, none of them empty, and protobuf would encode it to the same bytes.
fn is_canonical(message: &[u8], field_types: FieldTypes) -> bool {
    let mut copy = Vec::with_capacity(message.len());
    let mut previous = 0;
    for field in Fields(message) {
        let Some((number, value)) = field else { return false };
        let Some((count, field_type)) = field_types(number) else { return false };
        let has_type = match (field_type, value) {
            (Type::Bits(bits), Value::Number(value)) => u64::BITS - value.leading_zeros() <= bits,
            (Type::Bytes, Value::Bytes(_)) => true,
            (Type::Text, Value::Bytes(text)) => std::str::from_utf8(text).is_ok(),
            (Type::Packed, Value::Bytes(packed)) => pack(unpack(packed)) == packed,
            (Type::Message(inner), Value::Bytes(bytes)) => is_canonical(bytes, inner),
            _ => false,
        };
        let is_in_order = number > previous || (number == previous && count == Count::Many);
        if !has_type || !is_in_order {
            return false;
        }
        previous = number;
        put_value(&mut copy, number, value);
    }
    copy == message
}

/// Write a nested message or an item of a repeated field. These are present even if they are empty.
fn put_present(out: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    put_head(out, field, bytes.len());
    append(out, bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builder_omits_defaults_but_keeps_empty_items() {
        let vote = VoteBuilder { group: 7, has_rows: true, ..Default::default() }.build();
        let part = PartBuilder { vote: Some(vote.view()), rows: &[b"", b"r"], ..Default::default() }.build();
        assert_eq!(part.0, b"\x12\x04\x10\x07\x30\x01\x2a\x00\x2a\x01r");
        assert_eq!(part.view().vote().group(), 7);
        assert_eq!(part.view().rows().collect::<Vec<_>>(), [&b""[..], b"r"]);
    }

    #[test]
    fn canonical_refuses_every_other_encoding() {
        assert!(Decision::canonical(b"\x1a\x02\x10\x07\x1a\x02\x10\x08\x20\x01").is_some());
        let refused: [(&str, &[u8]); 9] = [
            ("unknown field", b"\x28\x01"),
            ("field twice", b"\x20\x01\x20\x01"),
            ("out of order", b"\x20\x01\x1a\x02\x10\x07"),
            ("padded number", b"\x20\x81\x00"),
            ("explicit default", b"\x20\x00"),
            ("empty message", b"\x12\x00"),
            ("bool of 2", b"\x12\x02\x30\x02"),
            ("invalid UTF-8", b"\x12\x03\x0a\x01\xff"),
            ("truncated", b"\x12\x02\x10"),
        ];
        for (name, message) in refused {
            assert!(Decision::canonical(message).is_none(), "{name}");
        }
    }
}
