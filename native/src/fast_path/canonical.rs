//! Reads messages that the router forwards unchanged. Python encodes them again, so the router accepts only protobuf's
//! own encoding. A request then has the same bytes and fingerprint on both paths, and a retry may take either.

use crate::proto::{put_head, put_optional, Fields, Value};

/// The fields of a message. `None` is one whose tag, length or number protobuf would encode differently.
pub fn fields(message: &[u8]) -> impl Iterator<Item = Option<(u64, Value<'_>)>> {
    let mut rest = Fields(message);
    let mut head = Vec::new();
    std::iter::from_fn(move || {
        let encoded = rest.0;
        let field = rest.next()?;
        head.clear();
        match field {
            Some((number, Value::Number(value))) => put_optional(&mut head, number, value),
            Some((number, Value::Bytes(bytes))) => put_head(&mut head, number, bytes.len()),
            None => {}
        }
        Some(field.filter(|_| encoded.starts_with(&head)))
    })
}

/// A field that may be absent. Its methods return `None` for another type, or for a default that protobuf omits.
#[derive(Clone, Copy)]
pub struct Field<'a>(Option<Value<'a>>);

/// The fields with these ascending numbers. `None`: the message has another field, one twice, or another order.
pub fn read<const N: usize>(message: &[u8], numbers: [u64; N]) -> Option<[Field<'_>; N]> {
    let mut found = [Field(None); N];
    let mut later = numbers.iter().zip(&mut found);
    for field in fields(message) {
        let (number, value) = field?;
        let (_, slot) = later.find(|(wanted, _)| **wanted == number)?;
        *slot = Field(Some(value));
    }
    Some(found)
}

impl<'a> Field<'a> {
    pub fn number(self, max: u64) -> Option<u64> {
        self.0.map_or(Some(0), |value| value.number().filter(|number| (1..=max).contains(number)))
    }

    pub fn bytes(self) -> Option<&'a [u8]> {
        self.0.map_or(Some(&[]), |value| value.bytes().filter(|bytes| !bytes.is_empty()))
    }

    pub fn text(self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    /// A nested message or an `optional` field. These may be present and empty.
    pub fn optional(self) -> Option<Option<&'a [u8]>> {
        self.0.map_or(Some(None), |value| value.bytes().map(Some))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(message: &[u8]) -> Option<(u64, &[u8])> {
        let [number, bytes] = read(message, [1, 2])?;
        Some((number.number(u64::MAX)?, bytes.bytes()?))
    }

    #[test]
    fn only_the_encoding_of_protobuf_is_read() {
        assert_eq!(pair(b"\x08\x07\x12\x01k"), Some((7, &b"k"[..])));
        assert_eq!(pair(b""), Some((0, &b""[..])));
        let refused: [(&str, &[u8]); 10] = [
            ("unknown field", b"\x18\x01"),
            ("field twice", b"\x08\x01\x08\x01"),
            ("out of order", b"\x12\x01k\x08\x07"),
            ("padded tag", b"\x88\x00\x01"),
            ("padded number", b"\x08\x81\x00"),
            ("padded length", b"\x12\x81\x00k"),
            ("more than 64 bits", b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x03"),
            ("explicit default", b"\x08\x00"),
            ("other type", b"\x10\x01"),
            ("truncated", b"\x12\x02k"),
        ];
        for (name, message) in refused {
            assert_eq!(pair(message), None, "{name}");
        }
    }
}
