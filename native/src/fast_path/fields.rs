//! Reads the fields of clients' messages. A message with an unknown or duplicate field is refused as `ENCODING`: a
//! protobuf library merges and drops those, and its output is always accepted here.

use super::refusal::{Checked, ENCODING};
use crate::proto::{varint_len, Fields, Value};

/// A field that may be absent.
#[derive(Clone, Copy)]
pub struct Field<'a>(Option<Value<'a>>);

/// The fields with these numbers.
pub fn read<const N: usize>(message: &[u8], numbers: [u64; N]) -> Checked<[Field<'_>; N]> {
    let mut found = [Field(None); N];
    for field in Fields(message) {
        let (number, value) = field.ok_or(ENCODING)?;
        let place = numbers.iter().position(|wanted| *wanted == number).ok_or(ENCODING)?;
        if found[place].0.replace(value).is_some() {
            return Err(ENCODING);
        }
    }
    Ok(found)
}

/// Like `read`, for a message whose bytes are logged and fingerprinted, so that it must have only one encoding. A field
/// with its default value must be absent, unless it is `optional`.
pub fn read_canonical<'a, const N: usize>(
    message: &'a [u8],
    numbers: [u64; N],
    optional: &[u64],
) -> Checked<[Field<'a>; N]> {
    for field in canonical(message) {
        let (number, value) = field?;
        if !optional.contains(&number) && matches!(value, Value::Number(0) | Value::Bytes([])) {
            return Err(ENCODING);
        }
    }
    read(message, numbers)
}

/// The fields of a message, which must be in order and in their shortest encoding.
pub fn canonical(message: &[u8]) -> impl Iterator<Item = Checked<(u64, Value<'_>)>> {
    let mut rest = Fields(message);
    let mut previous = 0;
    std::iter::from_fn(move || {
        let before = rest.0;
        let field = rest.next()?.filter(|(number, value)| {
            let encoded = &before[..before.len() - rest.0.len()];
            let value_bytes = match *value {
                // The tenth byte of a number has room for bits beyond the 64th.
                Value::Number(value) if value >> 63 == 1 && !encoded.ends_with(&[1]) => return false,
                Value::Number(value) => varint_len(value),
                Value::Bytes(bytes) => varint_len(bytes.len() as u64) + bytes.len(),
            };
            std::mem::replace(&mut previous, *number) <= *number
                && encoded.len() == varint_len(number << 3) + value_bytes
        });
        Some(field.ok_or(ENCODING))
    })
}

impl<'a> Field<'a> {
    pub fn is_present(self) -> bool {
        self.0.is_some()
    }

    pub fn number(self) -> Checked<u64> {
        self.narrow(u64::MAX)
    }

    /// A number of a type whose highest value is `max`.
    pub fn narrow(self, max: impl Into<u64>) -> Checked<u64> {
        let max = max.into();
        self.0.map_or(Some(0), Value::number).filter(|number| *number <= max).ok_or(ENCODING)
    }

    pub fn flag(self) -> Checked<bool> {
        Ok(self.narrow(true)? == 1)
    }

    pub fn bytes(self) -> Checked<&'a [u8]> {
        self.0.map_or(Some(&[][..]), Value::bytes).ok_or(ENCODING)
    }

    pub fn text(self) -> Checked<&'a str> {
        std::str::from_utf8(self.bytes()?).or(Err(ENCODING))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(message: &[u8]) -> Checked<(u64, &[u8])> {
        let [number, bytes] = read_canonical(message, [1, 2], &[2])?;
        Ok((number.number()?, bytes.bytes()?))
    }

    #[test]
    fn a_canonical_message_has_one_encoding() {
        assert_eq!(pair(b"\x08\x07\x12\x01k"), Ok((7, &b"k"[..])));
        assert_eq!(pair(b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"), Ok((u64::MAX, &b""[..])));
        assert_eq!(pair(b"\x12\x00"), Ok((0, &b""[..])));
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
            assert_eq!(pair(message), Err(ENCODING), "{name}");
        }
    }

    #[test]
    fn other_messages_may_have_any_order() {
        let [number, bytes] = read(b"\x12\x01k\x08\x00", [1, 2]).unwrap();
        assert_eq!((number.is_present(), bytes.text()), (true, Ok("k")));
    }
}
