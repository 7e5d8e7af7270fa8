//! A `flotta.storage.v1.Operation` that asks a storage node for one chunk of a scan. `scans/scan_checks.py` defines which
//! are valid.

use crate::kv::scan::Form;
use crate::limits::{
    ANY_OF_MAX, INDEXED_BYTES_MAX, KEY_BYTES_MAX, MERGED_SHARDS_MAX, POSITION_BYTES_MAX, SCAN_BYTES_MAX,
    SCAN_ROWS_MAX,
};
use crate::proto::{unpack, Fields, Value};
use crate::schema::{kind, operation, scan_range};

#[derive(Default)]
pub struct NodeScan {
    pub call: u64,
    /// Each with its epoch.
    pub shards: Vec<(String, u64)>,
    pub is_merged: bool,
    /// The `flotta.storage.v1.ScanRange`.
    pub range: Vec<u8>,
    /// `None`: the order is that of the keys.
    pub index_id: Option<u64>,
    pub start: Vec<u8>,
    pub end: Vec<u8>,
    pub reverse: bool,
    pub form: Form,
    pub rows_max: usize,
    pub remembered_rows_max: usize,
    pub bytes_max: usize,
    pub head_count: usize,
    /// The key parts of each head.
    pub head_parts: usize,
}

impl NodeScan {
    /// `None`: it is malformed or invalid.
    pub fn read(message: &[u8]) -> Option<NodeScan> {
        let mut call = 0;
        let mut kind = 0;
        let mut ids: Vec<&[u8]> = vec![b""];
        let mut epochs = vec![0];
        let mut range = None;
        for field in Fields(message) {
            match field? {
                (operation::CALL, value) => call = value.number()?,
                (operation::KIND, value) => kind = value.number()?,
                (operation::SHARD_ID, value) => ids[0] = value.bytes()?,
                (operation::EPOCH, value) => epochs[0] = value.number()?,
                (operation::MORE_SHARD_IDS, value) => ids.push(value.bytes()?),
                (operation::MORE_EPOCHS, Value::Number(epoch)) => epochs.push(epoch),
                (operation::MORE_EPOCHS, Value::Bytes(packed)) => epochs.extend(unpack(packed)),
                (operation::SCAN, _) if range.is_some() => return None, // protobuf would merge both
                (operation::SCAN, value) => range = Some(value.bytes()?),
                _ => {}
            }
        }
        let mut scan = NodeScan::of_range(range?, kind)?;
        scan.call = call;
        if !scan.is_merged {
            ids.truncate(1);
        } else if ids.len() != epochs.len() || ids.len() > MERGED_SHARDS_MAX || scan.bytes_max == 0 {
            return None;
        }
        for (id, epoch) in ids.into_iter().zip(epochs) {
            let id = std::str::from_utf8(id).ok()?;
            if scan.shards.iter().any(|(other, _)| other == id) {
                return None;
            }
            scan.shards.push((id.to_owned(), epoch));
        }
        Some(scan)
    }

    fn of_range(range: &[u8], kind: u64) -> Option<NodeScan> {
        let is_merged = matches!(kind, kind::SCAN_SHARDS | kind::SCAN_SHARDS_EXTENDED);
        let mut scan = NodeScan { is_merged, range: range.to_vec(), ..NodeScan::default() };
        let mut index_id = 0;
        let mut keys_only = false;
        let mut count_only = false;
        let mut positions_only = false;
        let mut heads = Vec::new();
        for field in Fields(range) {
            match field? {
                (scan_range::START, value) => scan.start = value.bytes()?.to_vec(),
                (scan_range::END, value) => scan.end = value.bytes()?.to_vec(),
                (scan_range::REVERSE, value) => scan.reverse = value.number()? != 0,
                (scan_range::KEYS_ONLY, value) => keys_only = value.number()? != 0,
                (scan_range::COUNT_ONLY, value) => count_only = value.number()? != 0,
                (scan_range::POSITIONS_ONLY, value) => positions_only = value.number()? != 0,
                (scan_range::ROWS_MAX, value) => scan.rows_max = usize::try_from(value.number()?).ok()?,
                (scan_range::REMEMBERED_ROWS_MAX, value) => {
                    scan.remembered_rows_max = usize::try_from(value.number()?).unwrap_or(usize::MAX);
                }
                (scan_range::BYTES_MAX, value) => scan.bytes_max = usize::try_from(value.number()?).ok()?,
                (scan_range::INDEX_ID, value) => index_id = value.number()?,
                (scan_range::HEADS, value) => heads.push(value.bytes()?),
                _ => {}
            }
        }
        scan.form = Form::of(keys_only, count_only, positions_only);
        scan.index_id = match kind {
            kind::SCAN | kind::SCAN_VIEW => None,
            kind::SCAN_INDEX | kind::SCAN_INDEX_VIEW => Some(index_id),
            _ => (index_id != 0).then_some(index_id),
        };
        if let Some(first) = heads.first().filter(|_| scan.index_id.is_some()) {
            scan.head_count = heads.len();
            scan.head_parts = parts_of(first);
        }
        let bound_bytes_max = if index_id != 0 { POSITION_BYTES_MAX } else { KEY_BYTES_MAX + 1 };
        let is_valid = (1..=SCAN_ROWS_MAX).contains(&scan.rows_max)
            && scan.bytes_max <= SCAN_BYTES_MAX
            && scan.start.len().max(scan.end.len()) <= bound_bytes_max
            && (keys_only || !positions_only)
            && (heads.is_empty() || (index_id != 0 && are_valid_heads(&heads)));
        is_valid.then_some(scan)
    }
}

fn parts_of(head: &[u8]) -> usize {
    head.iter().filter(|byte| **byte == b'#').count()
}

fn are_valid_heads(heads: &[&[u8]]) -> bool {
    let parts = parts_of(heads[0]);
    let is_valid =
        |head: &&[u8]| head.ends_with(b"#") && parts_of(head) == parts && head.len() <= INDEXED_BYTES_MAX;
    heads.len() <= ANY_OF_MAX && heads.iter().all(is_valid) && heads.windows(2).all(|pair| pair[0] < pair[1])
}
