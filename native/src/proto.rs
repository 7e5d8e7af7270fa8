//! The protobuf wire format, as far as Flotta needs it: varints and length-delimited fields. `schema` has the numbers.

/// gRPC puts a compression flag and a 32-bit length before each message.
pub const PREFIX_BYTES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

impl<'a> Value<'a> {
    pub fn bytes(self) -> Option<&'a [u8]> {
        match self {
            Value::Bytes(bytes) => Some(bytes),
            Value::Number(_) => None,
        }
    }

    pub fn number(self) -> Option<u64> {
        match self {
            Value::Number(number) => Some(number),
            Value::Bytes(_) => None,
        }
    }
}

/// The fields of a message, in order. `None` is a malformed field or one of another wire type, and ends the iteration.
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    /// Read a number without a field, as in packed fields.
    pub fn read_number(&mut self) -> Option<u64> {
        let mut found = 0;
        for shift in (0..64).step_by(7) {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            found |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(found);
            }
        }
        None
    }

    fn read(&mut self) -> Option<(u64, Value<'a>)> {
        let tag = self.read_number()?;
        let value = match tag & 7 {
            0 => Value::Number(self.read_number()?),
            2 => {
                let length = usize::try_from(self.read_number()?).ok()?;
                let (bytes, rest) = self.0.split_at_checked(length)?;
                self.0 = rest;
                Value::Bytes(bytes)
            }
            _ => return None,
        };
        (tag >> 3 != 0).then_some((tag >> 3, value))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Option<(u64, Value<'a>)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let read = self.read();
        if read.is_none() {
            self.0 = &[];
        }
        Some(read)
    }
}

/// All values of a repeated field.
pub fn bytes_of(message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    Fields(message)
        .flatten()
        .filter(move |(field, _)| *field == number)
        .filter_map(|(_, value)| value.bytes())
}

/// The value of a field; empty if it is absent.
pub fn bytes_in(message: &[u8], number: u64) -> &[u8] {
    bytes_of(message, number).last().unwrap_or_default()
}

/// The value of a field; 0 if it is absent.
pub fn number_in(message: &[u8], number: u64) -> u64 {
    let values = Fields(message).flatten().filter(|(field, _)| *field == number);
    values.filter_map(|(_, value)| value.number()).last().unwrap_or(0)
}

/// The numbers in the value of a packed field, up to the first malformed one.
pub fn unpack(packed: &[u8]) -> impl Iterator<Item = u64> + '_ {
    let mut rest = Fields(packed);
    std::iter::from_fn(move || rest.read_number())
}

/// The value of a packed field.
pub fn pack(numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut packed = Vec::new();
    for number in numbers {
        varint(&mut packed, number);
    }
    packed
}

fn varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Protobuf's encoding of a `sint64`.
pub fn to_zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

pub fn from_zigzag(encoded: u64) -> i64 {
    (encoded >> 1) as i64 ^ -((encoded & 1) as i64)
}

/// The length of a number that `varint` writes.
pub fn varint_len(number: u64) -> usize {
    (64 - (number | 1).leading_zeros() as usize).div_ceil(7)
}

/// None if this field was `seen` before. Protobuf in Python handles messages that have a field twice. Fields whose
/// numbers are 64 apart count as one.
pub fn once(seen: &mut u64, field: u64) -> Option<()> {
    let bit = 1 << (field & 63);
    (*seen & bit == 0).then(|| *seen |= bit)
}

/// The length of a field that `put_number` writes.
pub fn number_field_len(field: u64, number: u64) -> usize {
    if number == 0 {
        return 0;
    }
    varint_len(field << 3) + varint_len(number)
}

/// Write a field unless it is 0, as protobuf does.
pub fn put_number(out: &mut Vec<u8>, field: u64, number: u64) {
    if number != 0 {
        put_optional(out, field, number);
    }
}

/// Write an `optional` field, which is present even if it is 0.
pub fn put_optional(out: &mut Vec<u8>, field: u64, number: u64) {
    varint(out, field << 3);
    varint(out, number);
}

/// The length of a field that `put_bytes` writes.
pub fn bytes_field_len(field: u64, length: usize) -> usize {
    if length == 0 {
        return 0;
    }
    varint_len(field << 3) + varint_len(length as u64) + length
}

/// Write a field unless it is empty, as protobuf does.
pub fn put_bytes(out: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_head(out, field, bytes.len());
        append(out, bytes);
    }
}

/// `extend_from_slice` for a value. glibc copies long slices with `rep movsb`, which takes five times as long on some
/// AMD processors if the target is 1 to 31 bytes further into its page than the source. That is common here: large
/// buffers begin at a page, and their headers differ little.
#[inline]
pub fn append(out: &mut Vec<u8>, bytes: &[u8]) {
    if bytes.len() < 16 << 10 {
        return out.extend_from_slice(bytes);
    }
    out.reserve(bytes.len());
    let distance = out.as_ptr_range().end.addr().wrapping_sub(bytes.as_ptr().addr()) % 4096;
    let step = if (1..32).contains(&distance) { 2048 } else { bytes.len() };
    bytes.chunks(step).for_each(|chunk| out.extend_from_slice(chunk));
}

/// Write the tag and the length of a field.
pub fn put_head(out: &mut Vec<u8>, field: u64, length: usize) {
    varint(out, field << 3 | 2);
    varint(out, length as u64);
}

/// Write a nested message with these fields.
#[inline]
pub fn put_message<const N: usize>(out: &mut Vec<u8>, field: u64, fields: [(u64, Value<'_>); N]) {
    let lengths = fields.iter().map(|(field, value)| match value {
        Value::Number(number) => number_field_len(*field, *number),
        Value::Bytes(bytes) => bytes_field_len(*field, bytes.len()),
    });
    put_head(out, field, lengths.sum());
    fields.iter().for_each(|(field, value)| put_value(out, *field, *value));
}

pub fn put_value(out: &mut Vec<u8>, field: u64, value: Value<'_>) {
    match value {
        Value::Number(number) => put_number(out, field, number),
        Value::Bytes(bytes) => put_bytes(out, field, bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_copies_at_every_page_offset() {
        let value: Vec<u8> = (0..20_001).map(|at| (at % 251) as u8).collect();
        let mut out = vec![0; 4096 + value.len()];
        for offset in 0..4096 {
            out.truncate(offset);
            append(&mut out, &value);
            assert!(out[offset..] == value, "{offset}");
        }
    }

    #[test]
    fn fields_round_trip_with_the_predicted_length() {
        for number in [1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), 1 << 62, u64::MAX] {
            let mut out = Vec::new();
            put_number(&mut out, 103, number);
            assert_eq!(out.len(), number_field_len(103, number), "{number}");
            put_bytes(&mut out, 2, b"text");
            assert_eq!(out.len(), number_field_len(103, number) + bytes_field_len(2, 4));
            let read: Vec<_> = Fields(&out).collect();
            assert_eq!(read, [Some((103, Value::Number(number))), Some((2, Value::Bytes(b"text")))]);
        }
        let mut nothing = Vec::new();
        put_number(&mut nothing, 1, 0);
        put_bytes(&mut nothing, 2, b"");
        assert_eq!((nothing.len(), number_field_len(1, 0), bytes_field_len(2, 0)), (0, 0, 0));
    }

    #[test]
    fn malformed_field_ends_the_message() {
        let bad: [&[u8]; 6] =
            [b"\x08", b"\x0a\x05abcd", b"\x0d\0\0\0\0", b"\x09\0\0\0\0\0\0\0\0", b"\x00\x01", &[0xff; 12]];
        for message in bad {
            assert_eq!(Fields(message).collect::<Vec<_>>(), [None], "{message:?}");
        }
    }
}
