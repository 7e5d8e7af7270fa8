//! Turns the rows of a scan into the messages of clients, until a chunk of the scan is full.

use super::stored::{Head, ROW_HEAD};
use crate::proto::{bytes_field_len, number_field_len, put_bytes, put_head, put_number, put_optional};
use crate::schema::{key_value, scan_part};

/// Counted for each row besides its key and value.
const ROW_BYTES: usize = 48;

/// The space that is left in a chunk. A row longer than `bytes` does not fit, even as the first. `bytes` `None`: for
/// one row of any length. In a count the bytes do not matter.
pub struct Capacity {
    pub rows: usize,
    pub bytes: Option<usize>,
    pub is_empty: bool, // the chunk has no row yet
}

/// What a chunk has of each row.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Form {
    #[default]
    Rows,
    WithoutValues,
    Positions,
    Count,
}

impl Form {
    /// From the flags of a `flotta.storage.v1.ScanRange`.
    pub fn of(keys_only: bool, count_only: bool, positions_only: bool) -> Form {
        match (count_only, positions_only, keys_only) {
            (true, _, _) => Form::Count,
            (_, true, _) => Form::Positions,
            (_, _, true) => Form::WithoutValues,
            _ => Form::Rows,
        }
    }

    pub fn has_rows(self) -> bool {
        matches!(self, Form::Rows | Form::WithoutValues)
    }
}

#[derive(Default, Debug, PartialEq, Eq)]
pub struct Taken {
    /// The keys and entries of the taken rows, as fields of a `flotta.storage.v1.ScanPart`. Empty in a count.
    pub block: Vec<u8>,
    pub count: usize,
}

impl Taken {
    /// Reserves memory for these keys and stored rows.
    pub fn reserve<'a>(&mut self, form: Form, rows: impl Iterator<Item = (&'a [u8], &'a [u8])>) {
        if form == Form::Rows {
            self.block.reserve(rows.map(|(key, row)| 2 * key.len() + row.len() + ROW_BYTES).sum());
        }
    }

    /// Adds a live row if it fits. `row` matters only if the form has rows. `None`: it has another format.
    pub fn add(
        &mut self,
        room: &mut Capacity,
        form: Form,
        position: &[u8],
        key: &[u8],
        row: &[u8],
    ) -> Option<bool> {
        let head = if form.has_rows() { Some(Head::of(row)?) } else { None };
        let value = if form == Form::Rows { &row[ROW_HEAD..] } else { &[] };
        let size = match form {
            Form::Count => 0,
            Form::Positions => position.len(),
            Form::Rows | Form::WithoutValues => key.len() + ROW_BYTES + value.len(),
        };
        let fits = form == Form::Count || room.bytes.map_or(room.is_empty, |left| size <= left);
        if room.rows == 0 || !fits {
            return Some(false);
        }
        if form != Form::Count {
            put_head(&mut self.block, scan_part::KEYS, position.len());
            self.block.extend_from_slice(position);
        }
        if let Some(head) = head {
            let omitted = (form == Form::WithoutValues).then(|| row.len() - ROW_HEAD);
            put_key_value(&mut self.block, scan_part::ENTRIES, key, value, &head, omitted);
        }
        *room = Capacity { rows: room.rows - 1, bytes: room.bytes.map(|left| left - size), is_empty: false };
        self.count += 1;
        Some(true)
    }
}

/// The first key after all keys with this prefix; empty if there is none.
pub fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let Some(last) = prefix.iter().rposition(|byte| *byte != 0xff) else { return Vec::new() };
    [&prefix[..last], &[prefix[last] + 1]].concat()
}

/// Write a `kvdb.gateway.KeyValue`. `omitted`: the size of a value that is left out.
pub fn put_key_value(
    out: &mut Vec<u8>,
    field: u64,
    key: &[u8],
    value: &[u8],
    head: &Head,
    omitted: Option<usize>,
) {
    let numbers = [
        (key_value::VERSION, head.version),
        (key_value::CREATE_TIME_MS, head.create_ms),
        (key_value::UPDATE_TIME_MS, head.update_ms),
        (key_value::EXPIRE_TIME_MS, head.expire_ms),
    ];
    let mut length =
        bytes_field_len(key_value::KEY, key.len()) + bytes_field_len(key_value::VALUE, value.len());
    length += omitted.map_or(0, |size| number_field_len(key_value::VALUE_BYTES, size.max(1) as u64));
    for (field, number) in numbers {
        length += number_field_len(field, number);
    }
    put_head(out, field, length);
    put_bytes(out, key_value::KEY, key);
    put_bytes(out, key_value::VALUE, value);
    for (field, number) in numbers {
        put_number(out, field, number);
    }
    if let Some(size) = omitted {
        put_optional(out, key_value::VALUE_BYTES, size as u64);
    }
}
