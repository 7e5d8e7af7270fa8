//! A `flotta.storage.v1.Operation` that asks a storage node for one chunk of a scan.

use super::refusal::{Checked, Rule, ENCODING};
use crate::kv::index::totals::TotalledFields;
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
    /// Only a count of an index has them.
    pub totals: Option<TotalledFields>,
    pub rows_max: usize,
    pub remembered_rows_max: usize,
    pub bytes_max: usize,
    pub head_count: usize,
    /// The key parts of each head.
    pub head_parts: usize,
}

impl NodeScan {
    pub fn read(message: &[u8]) -> Checked<NodeScan> {
        let mut call = 0;
        let mut kind = 0;
        let mut session_revision = 0;
        let mut ids: Vec<&[u8]> = vec![b""];
        let mut epochs = vec![0];
        let mut range = None;
        for field in Fields(message) {
            match field.ok_or(ENCODING)? {
                (operation::CALL, Value::Number(number)) => call = number,
                (operation::KIND, Value::Number(number)) => kind = number,
                (operation::SESSION_REVISION, Value::Number(revision)) => session_revision = revision,
                (operation::SHARD_ID, Value::Bytes(id)) => ids[0] = id,
                (operation::EPOCH, Value::Number(epoch)) => epochs[0] = epoch,
                (operation::MORE_SHARD_IDS, Value::Bytes(id)) => ids.push(id),
                (operation::MORE_EPOCHS, Value::Number(epoch)) => epochs.push(epoch),
                (operation::MORE_EPOCHS, Value::Bytes(packed)) => epochs.extend(unpack(packed)),
                (operation::SCAN, _) if range.is_some() => return Err(ENCODING), // protobuf would merge both
                (operation::SCAN, Value::Bytes(bytes)) => range = Some(bytes),
                _ => {}
            }
        }
        let mut scan = NodeScan::of_range(range.unwrap_or_default(), kind)?;
        scan.call = call;
        if scan.is_merged {
            let fits = ids.len() == epochs.len() && ids.len() <= MERGED_SHARDS_MAX;
            let are_distinct = fits && (1..ids.len()).all(|place| !ids[..place].contains(&ids[place]));
            Rule::MergedShards.require_with("more_shard_ids", are_distinct, ids.len(), MERGED_SHARDS_MAX)?;
            Rule::MergedScan.require("scan", scan.bytes_max != 0 && session_revision == 0)?;
        } else {
            ids.truncate(1);
        }
        for (id, epoch) in ids.into_iter().zip(epochs) {
            scan.shards.push((String::from_utf8(id.to_vec()).or(Err(ENCODING))?, epoch));
        }
        Ok(scan)
    }

    fn of_range(range: &[u8], kind: u64) -> Checked<NodeScan> {
        let is_merged = matches!(kind, kind::SCAN_SHARDS | kind::SCAN_SHARDS_EXTENDED);
        let mut scan = NodeScan { is_merged, range: range.to_vec(), ..NodeScan::default() };
        let mut index_id = 0;
        let mut keys_only = false;
        let mut count_only = false;
        let mut positions_only = false;
        let mut sum_field = 0;
        let mut group_field = 0;
        let mut heads = Vec::new();
        let size = |number| usize::try_from(number).unwrap_or(usize::MAX);
        for field in Fields(range) {
            match field.ok_or(ENCODING)? {
                (scan_range::START, Value::Bytes(start)) => scan.start = start.to_vec(),
                (scan_range::END, Value::Bytes(end)) => scan.end = end.to_vec(),
                (scan_range::REVERSE, Value::Number(flag)) => scan.reverse = flag != 0,
                (scan_range::KEYS_ONLY, Value::Number(flag)) => keys_only = flag != 0,
                (scan_range::COUNT_ONLY, Value::Number(flag)) => count_only = flag != 0,
                (scan_range::POSITIONS_ONLY, Value::Number(flag)) => positions_only = flag != 0,
                (scan_range::ROWS_MAX, Value::Number(rows)) => scan.rows_max = size(rows),
                (scan_range::REMEMBERED_ROWS_MAX, Value::Number(rows)) => {
                    scan.remembered_rows_max = size(rows)
                }
                (scan_range::BYTES_MAX, Value::Number(bytes)) => scan.bytes_max = size(bytes),
                (scan_range::INDEX_ID, Value::Number(id)) => index_id = id,
                (scan_range::HEADS, Value::Bytes(head)) => heads.push(head),
                (scan_range::SUM_FIELD, Value::Number(number)) => sum_field = size(number),
                (scan_range::GROUP_FIELD, Value::Number(number)) => group_field = size(number),
                _ => {}
            }
        }
        scan.form = Form::of(keys_only, count_only, positions_only);
        scan.index_id = match kind {
            kind::SCAN | kind::SCAN_VIEW => None,
            kind::SCAN_INDEX | kind::SCAN_INDEX_VIEW => Some(index_id),
            _ => (index_id != 0).then_some(index_id),
        };
        if count_only && scan.index_id.is_some() {
            scan.totals = TotalledFields::of(sum_field, group_field);
        }
        if let Some(first) = heads.first().filter(|_| scan.index_id.is_some()) {
            scan.head_count = heads.len();
            scan.head_parts = parts_of(first);
        }
        // The successor of a key has one byte more.
        let bound_bytes_max = if index_id != 0 { POSITION_BYTES_MAX } else { KEY_BYTES_MAX + 1 };
        let has_rows = (1..=SCAN_ROWS_MAX).contains(&scan.rows_max);
        Rule::OutOfRange.require_with("scan.rows_max", has_rows, scan.rows_max, SCAN_ROWS_MAX)?;
        Rule::NumberTooLarge.at_most("scan.bytes_max", scan.bytes_max, SCAN_BYTES_MAX)?;
        Rule::TooLong.at_most("scan.start", scan.start.len(), bound_bytes_max)?;
        Rule::TooLong.at_most("scan.end", scan.end.len(), bound_bytes_max)?;
        Rule::NeedsKeysOnly.require("scan.positions_only", keys_only || !positions_only)?;
        if !heads.is_empty() {
            let fits = index_id != 0 && heads.len() <= ANY_OF_MAX;
            Rule::TooManyHeads.require_with("scan.heads", fits, heads.len(), ANY_OF_MAX)?;
            Rule::InvalidHeads.require_with("scan.heads", are_valid_heads(&heads), 0, INDEXED_BYTES_MAX)?;
        }
        Ok(scan)
    }
}

fn parts_of(head: &[u8]) -> usize {
    head.iter().filter(|byte| **byte == b'#').count()
}

fn are_valid_heads(heads: &[&[u8]]) -> bool {
    let parts = parts_of(heads[0]);
    let is_valid =
        |head: &&[u8]| head.ends_with(b"#") && parts_of(head) == parts && head.len() <= INDEXED_BYTES_MAX;
    heads.iter().all(is_valid) && heads.windows(2).all(|pair| pair[0] < pair[1])
}
