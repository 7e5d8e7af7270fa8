//! One call through a gateway's router. The items of the input are `method u8 | request`, and then the
//! `flotta.storage.v1.ReplyFrame`s of a storage node.

use super::input::{items, split_fields};
use bytes::Bytes;
use flotta_native::fast_path::request::Limits;
use flotta_native::fast_path::router::commits::Home;
use flotta_native::fast_path::router::{Arrival, Bounds, Done, Router, DEFAULT_TABLE};
use flotta_native::fast_path::routes::{Route, Table};
use flotta_native::proto::{bytes_in, bytes_of, number_in};
use flotta_native::rpc::codec::{frame, PREFIX_BYTES};
use flotta_native::schema::verdict_kind::COMMITTED;
use std::sync::Arc;

const GET: &str = "/kvdb.gateway.KvGateway/Get";
const TXN: &str = "/flotta.txn.v1.Transactions/Commit";
const CROSS_SHARD: &str = "/flotta.txn.v1.CrossShard/Commit";
const PATHS: [&str; 6] =
    [GET, TXN, CROSS_SHARD, "/flotta.kv.v2.Kv/Put", "/flotta.kv.v2.Kv/Batch", "/flotta.kv.v2.Kv/Scan"];
const LINK: u64 = 1;
const TIMEOUT_US: u64 = 5_000_000;

/// The call has exactly one outcome, which does not depend on how the replies are grouped into frames.
pub fn check(input: &[u8]) {
    let [[method, request @ ..], frames @ ..] = &items(input)[..] else { return };
    let path = PATHS[usize::from(*method) % PATHS.len()];
    let Some(whole) = route(path, request, frames) else { return };
    let separate: Vec<_> =
        frames.iter().flat_map(|frame| split_fields(frame).unwrap_or(vec![frame])).collect();
    assert_eq!(Some(&whole), route(path, request, &separate).as_ref());
    let framed = match &whole.0[..] {
        [Done::Answer(_, framed)] => framed,
        [Done::Back(..)] => return,
        outcomes => panic!("not one outcome: {outcomes:?}"),
    };
    let response = &framed[PREFIX_BYTES..];
    assert_eq!(*framed, frame(response));
    // The node serialises most of the response to a transaction, and the router does not read that.
    assert!(path == TXN || split_fields(response).is_some());
    let mut successes =
        frames.iter().flat_map(|frame| bytes_of(frame, 1)).filter(|reply| number_in(reply, 2) == 1);
    if path == GET && number_in(bytes_in(response, 1), 1) == 1 {
        let row = bytes_in(response, 2);
        assert_eq!(bytes_in(row, 1), bytes_in(request, 2));
        let returned = (bytes_in(row, 2), [3, 4, 5, 6].map(|field| number_in(row, field)));
        assert!(
            successes
                .any(|reply| returned
                    == (bytes_in(reply, 4), [5, 6, 7, 8].map(|field| number_in(reply, field))))
        );
    } else if path == CROSS_SHARD && number_in(response, 2) != 0 {
        assert!(successes.any(|reply| number_in(bytes_in(reply, 4), 1) == COMMITTED));
    }
}

/// The outcomes, and the replies that are left for Python. `None`: the router does not take the call.
fn route(path: &str, request: &[u8], frames: &[&[u8]]) -> Option<(Vec<Done<()>>, Vec<u8>)> {
    let mut router = router(path);
    let message = &Bytes::copy_from_slice(request);
    router
        .offer(&Arrival { call: 1, method: 0, message, authorization: None, remaining_us: None }, (), 0)
        .ok()?;
    let rest =
        frames.iter().flat_map(|frame| router.replied(LINK, Bytes::copy_from_slice(frame), 1)).collect();
    // A two-phase commit that times out still sends its finishes, which time out in turn.
    router.expire(TIMEOUT_US);
    router.expire(2 * TIMEOUT_US);
    let outcomes = router.take_done();
    let link = router.links.get(LINK).unwrap();
    assert_eq!((router.calls(), router.bytes, router.pages.bytes(), link.calls, link.bytes), (0, 0, 0, 0, 0));
    Some((outcomes, rest))
}

/// A router for a table with two shards on one node.
fn router(path: &str) -> Router<()> {
    let mut router = Router::new(Bounds {
        calls_max: 1,
        bytes_max: 1 << 12,
        link_calls_max: 8,
        link_bytes_max: 1 << 12,
        requests: Limits {
            value_bytes_max: 1 << 10,
            items_max: 8,
            batch_bytes_max: 1 << 12,
            has_spans: false,
        },
        attempt_us: TIMEOUT_US,
        default_us: TIMEOUT_US,
        longest_us: TIMEOUT_US,
        slots_us: Vec::new(),
        tenant_rate: 0,
        principal_rate: 0,
    });
    router.serve([path].into_iter());
    router.permissions.allows_all = true;
    router.pages.limits.rows_max = 100;
    router.pages.limits.bytes_max = 1 << 10;
    router.links.add(LINK, "node");
    let mut table =
        Table { has_tags: true, writable_id: Some("g1".into()), places: vec![0, 1], ..Table::default() };
    for group in [1, 2] {
        table.routes.push(Arc::new(Route {
            leader: "node".into(),
            shard_count: 2,
            group,
            ..Route::default()
        }));
        router.set_home(group, Home { fence: 1, nonce: 0, answered_us: None });
    }
    router.set_table(DEFAULT_TABLE, table);
    router
}
