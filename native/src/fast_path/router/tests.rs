use super::super::job::Attempt;
use super::super::request::tests::{message, LIMITS};
use super::super::routes::Route;
use super::*;
use crate::proto::put_number;
use std::collections::BTreeMap;

const GET: usize = 0;
const PUT: usize = 1;
const BATCH: usize = 2;

fn router() -> Router<&'static str> {
    let mut router = Router::new(Bounds {
        calls_max: 4,
        bytes_max: 1_000,
        link_calls_max: 3,
        link_bytes_max: 500,
        requests: LIMITS,
        attempt_us: 1_500_000,
        default_us: 5_000_000,
        longest_us: 60_000_000,
        slots_us: vec![1_000, 10_000],
        tenant_rate: 0,
        principal_rate: 0,
    });
    let paths = ["/kvdb.gateway.KvGateway/Get", "/kvdb.gateway.KvGateway/Put", "/flotta.kv.v1.Kv/Batch"];
    router.serve(paths.into_iter());
    router.permissions.allows_all = true;
    let route = |leader: &str| {
        let replicas = vec!["b:1".into(), "a:1".into()];
        Arc::new(Route {
            head: b"\x1a\x01s".to_vec(),
            leader: leader.into(),
            replicas,
            shard_count: 2,
            group: 1,
        })
    };
    let routes = vec![route("a:1"), route("b:1")];
    router.set_table(DEFAULT_TABLE, Table { routes, places: vec![0, 1], ..Table::default() });
    router.links.add(7, "a:1");
    router.links.add(8, "b:1");
    router
}

/// `a` and `c` have even hashes, `b` an odd one.
fn put(key: &[u8]) -> Bytes {
    message(&[(2, key), (3, b"value")]).into()
}

fn offer(router: &mut Router<&'static str>, call: u64, method: usize, message: &Bytes, now_us: u64) -> bool {
    let arrival = Arrival { call, method, message, authorization: None, remaining_us: None };
    router.offer(&arrival, "held", now_us).is_ok()
}

/// How many requests on a link have no reply yet, and their bytes.
fn open_on(router: &Router<&'static str>, link: u64) -> (usize, usize) {
    let link = router.links.get(link).unwrap();
    (link.calls, link.bytes)
}

fn reply(number: u64, code: u64) -> Vec<u8> {
    let mut reply = Vec::new();
    put_number(&mut reply, 1, number);
    put_number(&mut reply, 2, code);
    message(&[(1, &reply)])
}

#[test]
fn requests_go_to_their_leaders_and_are_answered() {
    let mut router = router();
    assert!(offer(&mut router, 1, PUT, &put(b"a"), 0) && offer(&mut router, 2, PUT, &put(b"b"), 0));
    let frames = router.take_frames();
    let sent: Vec<_> = frames.iter().map(|frame| (frame.link, &frame.numbers[..])).collect();
    assert_eq!(sent, [(7, &[1][..]), (8, &[3][..])]);
    assert!(router.take_frames().is_empty());
    assert_eq!(router.replied(7, reply(1, 1).into(), 900), Bytes::new());
    let [Done::Answer(1, response)] = &router.take_done()[..] else { panic!("no answer") };
    assert_eq!(response[..5], [0, 0, 0, 0, response.len() as u8 - 5]);
    assert_eq!((router.calls(), open_on(&router, 7).0, open_on(&router, 8).0, router.bytes), (1, 0, 1, 6));
    let counts = router.take_counts();
    assert_eq!((counts.answered[2], &counts.tables[..]), ([1, 0], &[("default".to_owned(), 2)][..]));
    assert_eq!(counts.methods[0].1, Times { slots: vec![1, 0, 0], total_us: 900, cancelled: 0 });
    assert_eq!((counts.passes, router.links.get(7).unwrap().sent), (BTreeMap::from([(2, 1)]), (1, 1)));
    assert_eq!(router.take_counts(), Counts::default());
}

#[test]
fn mirror_writes_fall_back_but_reads_do_not() {
    let mut router = router();
    let item = |kind: u64, key: &[u8]| message(&[(kind, &message(&[(2, key)]))]);
    let batch = |items: &[Vec<u8>]| -> Bytes {
        let items: Vec<_> = items.iter().map(|item| (1, &item[..])).collect();
        message(&items).into()
    };
    let reads = batch(&[item(1, b"a"), item(1, b"b")]);
    let writes = batch(&[item(2, b"a"), item(3, b"b")]);
    let get: Bytes = message(&[(2, b"a")]).into();
    for is_mirror in [true, false] {
        let table = router.tables.remove(DEFAULT_TABLE).unwrap();
        router.set_table(DEFAULT_TABLE, Table { is_mirror, ..table });
        for (method, message, is_write) in
            [(GET, &get, false), (PUT, &put(b"a"), true), (BATCH, &reads, false), (BATCH, &writes, true)]
        {
            let is_sent = !(is_mirror && is_write);
            assert_eq!(offer(&mut router, 1, method, message, 0), is_sent);
            assert_eq!(!router.take_frames().is_empty(), is_sent);
            router.forget(1, 0);
        }
    }
}

#[test]
fn replies_to_python_pass() {
    let mut router = router();
    assert!(offer(&mut router, 1, PUT, &put(b"a"), 0));
    let mixed = [reply(2, 1), reply(1, 1), b"\x10\x01".to_vec()].concat();
    assert_eq!(router.replied(7, mixed.into(), 0), [reply(2, 1), b"\x10\x01".to_vec()].concat());
    assert_eq!(router.take_done().len(), 1);
    assert_eq!(router.replied(7, reply(1, 1).into(), 0), Bytes::new(), "no caller waits for it any more");
    for other in [reply(2, 1), b"\x0a\x05".to_vec()] {
        assert_eq!(router.replied(7, other.clone().into(), 0), other);
    }
    assert_eq!(router.replied(9, reply(1, 1).into(), 0), reply(1, 1), "a link that this knows nothing of");
}

#[test]
fn other_outcomes_fall_back_with_their_attempts() {
    let mut router = router();
    let item = |key: &[u8]| message(&[(2, &put(key))]);
    let batch: Bytes = message(&[(1, &item(b"a")), (1, &item(b"b")), (1, &item(b"c"))]).into();
    assert!(offer(&mut router, 1, BATCH, &batch, 0));
    router.take_frames();
    router.replied(7, reply(1, 1).into(), 100);
    assert!(router.take_done().is_empty(), "nothing is wrong yet");
    router.lose_link(8, "it is gone", 200);
    let [Done::Back(1, "held", tried)] = &router.take_done()[..] else { panic!("not given back") };
    assert_eq!(tried.age_us, 200);
    let [first, second] = &tried.attempts[..] else { panic!("{tried:?}") };
    assert_eq!((first.place, second.place), (0, 1));
    assert!(matches!(&first.delivery, Delivery::Replied(_)));
    assert_eq!(second.delivery, Delivery::Lost("storage node b:1: it is gone".into()));
    assert_eq!((&*second.address, second.shard_count), ("b:1", 2));
    router.replied(7, reply(5, 1).into(), 300);
    let [Done::More(1, tried)] = &router.take_done()[..] else { panic!("nothing more") };
    assert!(matches!(&tried.attempts[..], [Attempt { place: 2, .. }]));
    assert_eq!((router.calls(), router.bytes), (0, 0));
    assert!(!offer(&mut router, 2, PUT, &put(b"b"), 0), "there is no way to its leader");
    assert!(!router.remove_link(8, 0) && router.remove_link(7, 0));
}

#[test]
fn simultaneous_outcomes_are_handed_to_python_together() {
    let mut router = router();
    let item = |key: &[u8]| message(&[(2, &put(key))]);
    let keys = [&b"a"[..], b"b", b"c"];
    let items: Vec<_> = keys.iter().map(|key| item(key)).collect();
    let items: Vec<_> = items.iter().map(|item| (1, &item[..])).collect();
    let batch: Bytes = message(&items).into();
    assert!(offer(&mut router, 1, BATCH, &batch, 0));
    let on_7 = open_on(&router, 7).0;
    assert!(on_7 == 2 && open_on(&router, 8).0 == 1 && router.bytes > 0);
    router.lose_link(7, "gone", 100);
    assert_eq!(router.calls(), 1);
    let [Done::Back(1, "held", tried)] = &router.take_done()[..] else { panic!("not one") };
    assert_eq!(tried.attempts.len(), on_7);
    assert_eq!((router.calls(), router.bytes, open_on(&router, 8).0), (0, 0, 1));
    router.lose_link(8, "gone", 200);
    let [Done::More(1, tried)] = &router.take_done()[..] else { panic!("not one") };
    assert_eq!(tried.attempts.len(), 1);
    assert_eq!((router.calls(), router.jobs.len(), open_on(&router, 8)), (0, 0, (0, 0)));
}

#[test]
fn call_can_be_cancelled_after_fallback() {
    let mut router = router();
    let item = |key: &[u8]| message(&[(2, &put(key))]);
    let batch: Bytes = message(&[(1, &item(b"a")), (1, &item(b"b"))]).into();
    for reported in [true, false] {
        router.links.add(7, "a:1");
        assert!(offer(&mut router, 1, BATCH, &batch, 0));
        router.lose_link(7, "gone", 0);
        assert_eq!(reported, reported && router.take_done().len() == 1);
        router.forget(1, 0);
        assert_eq!((router.calls(), router.jobs.len(), router.bytes, open_on(&router, 8)), (0, 0, 0, (0, 0)));
        assert!(router.take_done().is_empty());
    }
}

#[test]
fn unsent_requests_are_reported_as_unsent() {
    let mut router = router();
    assert!(offer(&mut router, 1, PUT, &put(b"a"), 0));
    let frames = router.take_frames();
    router.not_taken(&frames[0], 0);
    assert!(offer(&mut router, 2, PUT, &put(b"a"), 0));
    router.lose_link(7, "gone", 0);
    let done = router.take_done();
    assert_eq!(done.len(), 2);
    for one in done {
        let Done::Back(_, _, tried) = one else { panic!("answered") };
        assert!(matches!(tried.attempts[0].delivery, Delivery::NotSent(_)));
    }
}

#[test]
fn calls_time_out_at_their_deadline_or_retry_time() {
    let mut router = router();
    assert!(offer(&mut router, 1, GET, &message(&[(2, b"a")]).into(), 1_000));
    assert!(offer(&mut router, 2, PUT, &put(b"a"), 1_000));
    assert_eq!(router.due_us(), Some(1_501_000));
    router.expire(1_500_999);
    assert!(router.take_done().is_empty());
    router.expire(1_501_000);
    assert!(matches!(&router.take_done()[..], [Done::Back(1, _, _)]));
    assert_eq!(router.due_us(), Some(5_001_000));
    router.expire(5_001_000);
    assert!(matches!(&router.take_done()[..], [Done::Back(2, _, _)]));
    assert_eq!((router.due_us(), router.calls(), open_on(&router, 7).0), (None, 0, 0));
}

#[test]
fn late_reply_follows_its_call_until_that_ends() {
    let mut router = router();
    let get: Bytes = message(&[(2, b"a")]).into();
    assert!(offer(&mut router, 1, GET, &get, 0) && offer(&mut router, 2, GET, &get, 0));
    router.expire(1_500_000);
    router.replied(7, reply(1, 1).into(), 1_600_000);
    let done = router.take_done();
    let [Done::Back(1, ..), Done::Back(2, ..), Done::More(1, late)] = &done[..] else { panic!("{done:?}") };
    assert!(matches!(&late.attempts[..], [Attempt { place: 0, delivery: Delivery::Replied(_), .. }]));
    router.forget(2, 1_700_000);
    router.replied(7, [reply(1, 1), reply(3, 1)].concat().into(), 1_800_000);
    assert!(router.take_done().is_empty());
    assert_eq!((router.calls(), open_on(&router, 7), router.bytes), (0, (0, 0), 0));
}

#[test]
fn cancelled_call_leaves_no_state() {
    let mut router = router();
    assert!(offer(&mut router, 1, PUT, &put(b"a"), 0));
    router.forget(1, 0);
    assert_eq!((router.calls(), open_on(&router, 7).0, router.bytes), (0, 0, 0));
    router.replied(7, reply(1, 1).into(), 0);
    assert!(router.take_done().is_empty());
    assert_eq!(router.take_counts().methods[0].1.cancelled, 1);
}

#[test]
fn calls_over_the_limits_fall_back_to_python() {
    let mut router = router();
    assert!((1..=3).all(|call| offer(&mut router, call, PUT, &put(b"a"), 0)));
    assert!(!offer(&mut router, 4, PUT, &put(b"a"), 0), "of a link");
    assert!(offer(&mut router, 5, PUT, &put(b"b"), 0));
    assert!(!offer(&mut router, 6, PUT, &put(b"b"), 0), "of all");
    router.forget(5, 0);
    router.permissions.allows_all = false;
    assert!(!offer(&mut router, 7, PUT, &put(b"b"), 0), "no permission is cached");
}

#[test]
fn eventual_read_goes_to_a_reachable_replica() {
    let mut router = router();
    let read = |mode: &[u8]| -> Bytes { message(&[(2, b"a"), (3, &[b"\x08\x02", mode].concat())]).into() };
    let links = |router: &mut Router<&'static str>, read: &Bytes| -> Vec<u64> {
        (1..=2).for_each(|call| assert!(offer(router, call, GET, read, 0)));
        let mut links: Vec<u64> = router.take_frames().iter().map(|frame| frame.link).collect();
        links.sort_unstable();
        (1..=2).for_each(|call| router.forget(call, 0));
        links
    };
    assert_eq!(links(&mut router, &read(b"")), [7, 8], "round-robin");
    assert!(offer(&mut router, 9, PUT, &put(b"a"), 0));
    router.take_frames();
    assert!(offer(&mut router, 3, GET, &read(b"\x10\x02"), 0));
    assert_eq!(router.take_frames()[0].link, 8, "the other has work");
    router.links.leave(7);
    assert_eq!(links(&mut router, &read(b"")), [8]);
    router.links.leave(8);
    assert!(!offer(&mut router, 4, GET, &read(b""), 0));
}

#[test]
fn only_calls_over_the_rate_limit_fall_back() {
    let mut router = router();
    router.rates = Rates::new(2, 0);
    let of = |tenant: &[u8]| -> Bytes { message(&[(1, &message(&[(2, tenant)])), (2, b"a")]).into() };
    assert!(offer(&mut router, 1, PUT, &of(b"t"), 0) && offer(&mut router, 2, PUT, &of(b"t"), 0));
    assert!(!offer(&mut router, 3, PUT, &of(b"t"), 0) && offer(&mut router, 4, PUT, &of(b"u"), 0));
    let counted = |router: &mut Router<&'static str>| router.take_counts().callers.take().0;
    assert_eq!(
        counted(&mut router),
        [("t".to_owned(), String::new(), 2), ("u".to_owned(), String::new(), 1)]
    );
    (1..=4).for_each(|call| router.forget(call, 0));
    let batch = |tenants: &[&[u8]]| -> Bytes {
        let items = tenants
            .iter()
            .zip([b"a", b"b", b"c"])
            .map(|(tenant, key)| message(&[(2, &message(&[(1, &message(&[(2, tenant)])), (2, key)]))]));
        let items: Vec<_> = items.collect();
        let fields: Vec<(u64, &[u8])> = items.iter().map(|item| (1, &item[..])).collect();
        message(&fields).into()
    };
    let now_us = 10_000_000;
    assert!(!offer(&mut router, 5, BATCH, &batch(&[b"t", b"t", b"t"]), now_us));
    assert!(!offer(&mut router, 6, BATCH, &batch(&[b"t", b"u"]), now_us), "of two tenants");
    assert!(offer(&mut router, 7, BATCH, &batch(&[b"t", b"t"]), now_us));
}
