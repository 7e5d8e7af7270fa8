//! One page of a scan. The items of the input are a `flotta.kv.v1.ScanRequest` and the shard's
//! `flotta.storage.v1.ScanPart`.

use super::input::{items, split_fields};
use flotta_native::fast_path::page::{Page, Pages};
use flotta_native::fast_path::page_merge::{merge, Chunk, Merged};
use flotta_native::fast_path::reply::Reply;
use flotta_native::limits::KEY_BYTES_MAX;
use flotta_native::proto::{bytes_in, bytes_of, number_in, put_bytes, put_number};

const TOKEN: u64 = 10;

/// The page has the shard's rows, stays within its limits, and its token resumes where the shard stopped.
pub fn check(input: &[u8]) {
    check_merge(&items(input));
    let [request, part, ..] = items(input)[..] else { return };
    let Some((page, range)) = read(request) else { return };
    let mut reply = Vec::new();
    let mut response = Vec::new();
    put_number(&mut reply, 2, 1);
    put_bytes(&mut reply, 4, part);
    if page.put_response(&mut response, &[Reply::read(&reply).unwrap()]).is_none() {
        return;
    }
    assert!(split_fields(&response).is_some() && bytes_of(&response, 2).eq(bytes_of(part, 3)));
    assert!(bytes_of(&response, 2).count() as u64 <= number_in(&range, 6));
    assert!(bytes_of(&response, 2).flatten().count() as u64 <= number_in(&range, 7));

    let token = bytes_in(&response, 4);
    let next_key = bytes_in(part, 5);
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
    let expected = if number_in(request, 5) == 1 { (start, next_key) } else { (next_key, end) };
    assert_eq!((bytes_in(&next_range, 1), bytes_in(&next_range, 2)), expected);
    *next_request.last_mut().unwrap() ^= 1;
    assert!(read(&next_request).is_none(), "a corrupt token is accepted");
}

/// A merge of any parts stays within its limits, and drops no row without saying where to resume.
fn check_merge(parts: &[&[u8]]) {
    let chunks: Vec<_> = parts.iter().filter_map(|part| Chunk::read(part)).collect();
    for reverse in [false, true] {
        let Some(Merged { keys, entries, rest }) = merge(&chunks, reverse, 4, 64) else { return };
        assert_eq!(keys.len(), entries.len());
        assert!(entries.len() <= 4 && entries.concat().len() <= 64);
        assert!(
            !rest.is_empty()
                || entries.len() == chunks.iter().map(|chunk| chunk.entries.len()).sum::<usize>()
        );
    }
}

/// The page, and the `flotta.storage.v1.ScanRange` that its shard is asked for.
fn read(request: &[u8]) -> Option<(Page, Vec<u8>)> {
    let mut pages = Pages::default();
    pages.rows_max = 4;
    pages.page_bytes_max = 64;
    let (page, _) = Page::read(request, &pages)?;
    let range = page.range(1.0);
    Some((page, range))
}
