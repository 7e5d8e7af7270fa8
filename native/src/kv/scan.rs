//! Turns the rows of a scan into the messages of clients, until a chunk of the scan is full
//! (`scans/scan_cursor.py`).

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

#[derive(Clone, Copy)]
pub struct Wanted {
    pub group_ms: u64,
    pub wall_ms: Option<u64>, // the clock's time: a row that has expired by it, but not by group time, ends the chunk
    pub form: Form,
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
    pub bytes: usize,
    pub end: usize, // the position of the first row that is left for the next chunk
    pub overdue: bool,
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
        self.bytes += size;
        self.count += 1;
        Some(true)
    }
}

/// `key_at`: where the user's key begins in a stored key. `owned`: for each row whether the shard has it; empty: it has
/// all. `positions`: for each row its place in the order of an index; empty: the order is that of the keys. Returns
/// `None` if a row has another format.
pub fn take<'a>(
    rows: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
    key_at: usize,
    owned: &[bool],
    positions: &[&[u8]],
    wanted: Wanted,
    mut room: Capacity,
) -> Option<Taken> {
    let mut taken = Taken::default();
    taken.reserve(wanted.form, rows.clone());
    for (place, (row_key, row)) in rows.enumerate() {
        let head = Head::of(row)?;
        let expired = |now_ms: u64| head.is_expired(now_ms);
        if !owned.is_empty() && !*owned.get(place)? || expired(wanted.group_ms) {
            taken.end = place + 1;
            continue;
        }
        if wanted.wall_ms.is_some_and(expired) {
            taken.overdue = true;
            return Some(taken);
        }
        let key = row_key.get(key_at..)?;
        let position = if positions.is_empty() { key } else { positions.get(place)? };
        if !taken.add(&mut room, wanted.form, position, key, row)? {
            return Some(taken);
        }
        taken.end = place + 1;
    }
    Some(taken)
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

#[cfg(test)]
mod tests {
    use super::*;

    fn row(expire_ms: u64, value: &[u8]) -> Vec<u8> {
        Head { version: 300, create_ms: 1, update_ms: 2, expire_ms }.row(value)
    }

    const WANTED: Wanted = Wanted { group_ms: 50, wall_ms: None, form: Form::Rows };

    fn taken(wanted: Wanted, owned: &[bool], room: Capacity) -> Taken {
        let rows = [row(0, b"a"), row(50, b"b"), row(60, b"c"), row(0, &[b'd'; 100])];
        take(rows.iter().map(|row| (&b"dkey"[..], &row[..])), 1, owned, &[], wanted, room).unwrap()
    }

    fn room(rows: usize, bytes: Option<usize>) -> Capacity {
        Capacity { rows, bytes, is_empty: true }
    }

    #[test]
    fn live_rows_are_taken_up_to_the_limit() {
        let all = taken(WANTED, &[], room(9, Some(1000)));
        assert_eq!((all.end, all.count), (4, 3));
        assert!(all
            .block
            .starts_with(b"\x12\x03key\x1a\x0f\x0a\x03key\x12\x01a\x18\xac\x02\x20\x01\x28\x02"));
        assert_eq!(all.bytes, 52 + 52 + 151);
        assert_eq!(taken(WANTED, &[], room(2, Some(1000))).end, 3);
        assert_eq!(taken(WANTED, &[], room(9, Some(110))).end, 3);
        assert_eq!(taken(WANTED, &[], room(9, None)).end, 2);
        assert_eq!(taken(WANTED, &[false, true, true, false], room(9, Some(1000))).count, 1);
    }

    #[test]
    fn row_expired_only_by_wall_clock_ends_the_chunk() {
        let late = taken(Wanted { wall_ms: Some(60), ..WANTED }, &[], room(9, Some(1000)));
        assert!(late.overdue);
        assert_eq!(late.count, 1);
    }

    #[test]
    fn counted_rows_take_no_bytes() {
        let counted = taken(Wanted { form: Form::Count, ..WANTED }, &[], room(9, Some(1)));
        assert_eq!((counted.count, counted.bytes, counted.block.len()), (3, 0, 0));
    }
}
