//! One page of a scan. The items of the input are a `flotta.kv.v1.ScanRequest` and the shard's
//! `flotta.storage.v1.ScanPart`.

use super::input::{items, split_fields};
use flotta_native::fast_path::page::{Chunk, Merged, Page};
use flotta_native::fast_path::scan_request::{PageLimits, QueryRange, ScanRequest};
use flotta_native::limits::KEY_BYTES_MAX;
use flotta_native::proto::{bytes_in, bytes_of, number_in, put_bytes};

const TOKEN: u64 = 10;
const LIMITS: PageLimits = PageLimits { rows_max: 4, bytes_max: 64 };

/// The page has the shard's first rows, stays within its limits, and its token resumes after them.
pub fn check(input: &[u8]) {
    check_merge(&items(input));
    let [request, part, ..] = items(input)[..] else { return };
    let Some((page, range)) = read(request) else { return };
    let Some(chunks) = Chunk::read(part).map(|chunk| [chunk]) else { return };
    let Some(merged) = page.merge(&chunks) else { return };
    let mut response = Vec::new();
    if page.put_response(&mut response, &merged, &chunks, &[chunks[0].shard()]).is_err() {
        return;
    }
    let rows = bytes_of(&response, 2).count();
    assert!(split_fields(&response).is_some() && bytes_of(&response, 2).eq(bytes_of(part, 3).take(rows)));
    assert!(rows as u64 <= number_in(&range, 6));
    assert!(rows == 1 || bytes_of(&response, 2).flatten().count() as u64 <= number_in(&range, 7));

    let token = bytes_in(&response, 4);
    let next_key = &merged.rest[..];
    assert!(page.count_only || rows < chunks[0].keys.len() || next_key == chunks[0].rest);
    assert_eq!(token.is_empty(), next_key.is_empty());
    let start = bytes_in(&range, 1);
    let end = bytes_in(&range, 2);
    if next_key <= start || (!end.is_empty() && next_key >= end) || next_key.len() > KEY_BYTES_MAX {
        return;
    }
    let mut fields = split_fields(request).unwrap();
    fields.retain(|field| bytes_of(field, TOKEN).next().is_none());
    let mut next_request = fields.concat();
    put_bytes(&mut next_request, TOKEN, token);
    let (_, next_range) = read(&next_request).expect("the token is accepted");
    let expected = if number_in(&range, 3) == 1 { (start, next_key) } else { (next_key, end) };
    assert_eq!((bytes_in(&next_range, 1), bytes_in(&next_range, 2)), expected);
    *next_request.last_mut().unwrap() ^= 1;
    assert!(read(&next_request).is_none(), "a corrupt token is accepted");
}

/// A merge of any parts stays within its limits, and drops no row without saying where to resume.
fn check_merge(parts: &[&[u8]]) {
    let chunks = parts.iter().filter_map(|part| Chunk::read(part));
    let chunks: Vec<_> = chunks.filter(|chunk| chunk.keys.iter().all(|key| !key.is_empty())).collect();
    for reverse in [false, true] {
        let scan = ScanRequest { reverse, ..ScanRequest::default() };
        let page = Page::new(&scan, &QueryRange::default(), LIMITS).ok().unwrap();
        let Some(Merged { rows, count, rest, .. }) = page.merge(&chunks) else { return };
        let bytes: usize = rows.iter().map(|(_, entry)| entry.len()).sum();
        assert!(count == rows.len() as u64 && count <= 4 && (count == 1 || bytes <= 64));
        assert!(!rest.is_empty() || rows.len() == chunks.iter().map(|chunk| chunk.keys.len()).sum::<usize>());
    }
}

/// The page, and the `flotta.storage.v1.ScanRange` that its shard is asked for.
fn read(request: &[u8]) -> Option<(Page, Vec<u8>)> {
    let page = Page::new(&ScanRequest::read(request)?, &QueryRange::default(), LIMITS).ok()?;
    let range = page.request(1.0, 1.0);
    Some((page, range))
}
