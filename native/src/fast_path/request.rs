//! Reads gets, puts, deletes, batches and transactions of clients, and writes them for a storage node.
//!
//! `read` returns the calls that the router sends itself. The dispatcher gets all others, and their requests or refusals
//! from the same functions (`py::checks`).

use super::context::{Caller, Context, Trace};
use super::fields;
use super::options::{ReadOptions, WriteOptions};
use super::refusal::{Checked, Rule};
use super::txn_checks::check_txn;
use crate::limits::{BATCH_GET_BYTES_MAX, KEY_BYTES_MAX};
use crate::proto::{bytes_field_len, number_field_len, put_bytes, put_head, put_number, Fields};
use crate::schema::{
    batch_get, batch_item, batch_request, delete_request, get_all, get_request, key_request, kind, operation,
    operation_frame, put_request, rules_of, table_batch, table_get, txn_request, KindRules,
};
use std::collections::HashSet;

pub const DEFAULT_TABLE: &str = "default";
/// Enough for what the shortest result of a `BatchGet` has besides its key.
const OUTCOME_BYTES: usize = 16;

/// The numbers are those of `flotta.storage.v1.OperationKind`, and of the fields in a batch item.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
#[repr(u64)]
pub enum Kind {
    #[default]
    Get = batch_item::GET,
    Put = batch_item::PUT,
    Delete = batch_item::DELETE,
    /// Never in a batch.
    Scan = kind::SCAN,
    /// Only on the wire: it is permitted and counted as a `Scan`.
    ScanShards = kind::SCAN_SHARDS,
    /// Likewise.
    ScanIndex = kind::SCAN_INDEX,
    ScanExtended = kind::SCAN_EXTENDED,
    ScanShardsExtended = kind::SCAN_SHARDS_EXTENDED,
    /// A transaction in one shard. Never in a batch, nor are the following.
    Txn = kind::TXN,
    ReadTxn = kind::READ_TXN,
    /// The steps of a transaction across shards.
    Prepare = kind::PREPARE,
    PrepareQueried = kind::PREPARE_QUERIED,
    Decide = kind::DECIDE,
    DecideKeyed = kind::DECIDE_KEYED,
    DecideQueried = kind::DECIDE_QUERIED,
    Finish = kind::FINISH,
}

impl Kind {
    pub fn rules(self) -> KindRules {
        rules_of(self as u64)
    }

    fn of_method(name: &str) -> Option<Kind> {
        match name {
            "Get" => Some(Kind::Get),
            "Put" => Some(Kind::Put),
            "Delete" => Some(Kind::Delete),
            _ => None,
        }
    }

    pub fn of(number: u64) -> Option<Kind> {
        [Kind::Get, Kind::Put, Kind::Delete].into_iter().find(|kind| *kind as u64 == number)
    }
}

/// A method whose calls may be simple requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Method {
    /// `None` for a batch.
    pub(super) kind: Option<Kind>,
    /// The message begins with the name of a table.
    pub(super) names_table: bool,
    pub(super) layout: Layout,
}

/// How a message holds its requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// One request, or a list of them for one table.
    Plain,
    /// Each item of the batch is a get that names its table.
    NamedGets,
    /// KvDB's `BatchGet`: keys that share their context and options.
    Keys,
}

impl Method {
    pub fn of(path: &str) -> Option<Method> {
        let (kind, names_table) = match path.strip_prefix('/')?.split_once('/')? {
            ("kvdb.gateway.KvGateway", "BatchGet") => {
                return Some(Method { kind: None, names_table: false, layout: Layout::Keys });
            }
            ("kvdb.gateway.KvGateway", name) => (Some(Kind::of_method(name)?), false),
            ("flotta.kv.v1.Kv", "Batch") => (None, false),
            ("flotta.kv.v1.Kv", "Scan") => (Some(Kind::Scan), false),
            ("flotta.kv.v2.Kv", "GetAll") => {
                return Some(Method { kind: None, names_table: false, layout: Layout::NamedGets });
            }
            ("flotta.kv.v2.Kv", "Batch") => (None, true),
            ("flotta.kv.v2.Kv", "Scan" | "ScanExtended" | "ScanFrom") => (Some(Kind::Scan), true),
            ("flotta.kv.v2.Kv", name) => (Some(Kind::of_method(name)?), true),
            ("flotta.indexes.v1.IndexQueries", "Query" | "QueryExtended" | "QueryFrom") => {
                (Some(Kind::ScanIndex), true)
            }
            ("flotta.txn.v1.Transactions", "Commit") => (Some(Kind::Txn), true),
            ("flotta.txn.v1.CrossShard", "Commit" | "CommitQueried" | "CommitShared") => {
                (Some(Kind::Decide), true)
            }
            _ => return None,
        };
        Some(Method { kind, names_table, layout: Layout::Plain })
    }

    pub fn is_scan(self) -> bool {
        matches!(self.kind, Some(Kind::Scan | Kind::ScanIndex))
    }

    pub fn is_cross_shard(self) -> bool {
        self.kind == Some(Kind::Decide)
    }

    pub fn is_batch(self) -> bool {
        self.kind.is_none()
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub value_bytes_max: usize,
    /// Limit for the items of a batch.
    pub items_max: usize,
    pub batch_bytes_max: usize,
    /// Whether Python makes spans. Then it takes all traced requests.
    pub has_spans: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Request<'a> {
    pub kind: Kind,
    /// Set for the requests that the router finds a shard for.
    pub table: &'a str,
    pub key: &'a [u8],
    /// Of a scan: its serialised range.
    pub value: &'a [u8],
    /// Empty: the shard does not look for an earlier attempt.
    pub request_id: &'a str,
    /// The reservation that a transaction passes and ends; 0: none.
    pub ticket: u64,
    pub head_only: bool,
    pub caller: Caller<'a>,
    pub trace: Trace<'a>,
    pub read: ReadOptions,
    pub write: WriteOptions,
}

pub fn read(method: Method, message: &[u8], limits: Limits) -> Option<Vec<Request<'_>>> {
    if method.kind == Some(Kind::Txn) {
        return Some(vec![read_commit(message, limits)?]);
    }
    match method.layout {
        Layout::NamedGets => return read_get_all(message, limits),
        Layout::Keys => return read_batch_get(message, limits),
        Layout::Plain => (),
    }
    let mut table = None;
    let mut requests = Vec::with_capacity(1);
    // A single request for a table has the field numbers of a batch.
    let first = if method.names_table { table_batch::ITEMS } else { batch_request::ITEMS };
    if method.names_table || method.is_batch() {
        for field in Fields(message) {
            match field? {
                (table_batch::TABLE, name) if method.names_table && table.is_none() => {
                    table = Some(std::str::from_utf8(name.bytes()?).ok()?);
                }
                (number, item) if number == first && requests.len() < limits.items_max => {
                    requests.push(read_item(method, item.bytes()?, limits)?);
                }
                _ => return None,
            }
        }
    } else {
        requests.push(Request::for_router(method.kind?, message, limits)?);
    }
    let is_whole = table.is_some() == method.names_table && !requests.is_empty();
    let fits = if method.is_batch() { message.len() <= limits.batch_bytes_max } else { requests.len() == 1 };
    for request in &mut requests {
        request.table = table.unwrap_or(DEFAULT_TABLE);
    }
    (is_whole && fits && are_apart(&requests)).then_some(requests)
}

/// Reads a `flotta.kv.v2.GetAllRequest`.
fn read_get_all(message: &[u8], limits: Limits) -> Option<Vec<Request<'_>>> {
    if message.is_empty() || message.len() > limits.batch_bytes_max {
        return None;
    }
    let mut requests = Vec::new();
    for field in Fields(message) {
        let (number, item) = field?;
        if number != get_all::ITEMS || requests.len() == limits.items_max {
            return None;
        }
        let (table, get) = read_named(item.bytes()?, table_get::TABLE, table_get::GET)?;
        requests.push(Request { table, ..Request::for_router(Kind::Get, get, limits)? });
    }
    Some(requests)
}

/// Reads a `kvdb.gateway.BatchGetRequest`.
fn read_batch_get(message: &[u8], limits: Limits) -> Option<Vec<Request<'_>>> {
    let mut keys = Vec::new();
    let mut context = None;
    let mut options = None;
    let mut head_only = false;
    for field in Fields(message) {
        match field? {
            (batch_get::KEYS, key) if keys.len() < limits.items_max => keys.push(key.bytes()?),
            (batch_get::CTX, value) if context.is_none() => context = Some(value.bytes()?),
            (batch_get::OPTIONS, value) if options.is_none() => options = Some(value.bytes()?),
            (batch_get::HEAD_ONLY, value) => head_only = value.number()? != 0,
            _ => return None,
        }
    }
    let Context { caller, trace, .. } = Context::checked(context.unwrap_or_default()).ok()?;
    let read = ReadOptions::read(options.unwrap_or_default(), false).ok()?;
    let shared = Request { table: DEFAULT_TABLE, head_only, caller, trace, read, ..Request::default() };
    let fits = message.len() <= limits.batch_bytes_max
        && message.len() + keys.len() * OUTCOME_BYTES <= BATCH_GET_BYTES_MAX;
    if keys.is_empty() || !fits || !shared.has_simple_trace(limits) {
        return None;
    }
    keys.into_iter().map(|key| check_key(key).ok().map(|()| Request { key, ..shared })).collect()
}

/// Reads a `flotta.txn.v1.CommitRequest`. The value of its request is the transaction.
fn read_commit(message: &[u8], limits: Limits) -> Option<Request<'_>> {
    let numbers = [txn_request::TABLE, txn_request::CTX, txn_request::TXN, txn_request::TICKET];
    let [table, context, value, ticket] = fields::read(message, numbers).ok()?;
    let (table, value, ticket) = (table.text().ok()?, value.bytes().ok()?, ticket.number().ok()?);
    let txn = check_txn(value, limits.value_bytes_max).ok()?;
    let Context { request_id, caller, trace } = Context::read(context.bytes().ok()?)?;
    // Python drops the request id of a caller who may only read.
    if (limits.has_spans && !trace.parent.is_empty()) || (!txn.writes && !request_id.is_empty()) {
        return None;
    }
    Some(Request {
        kind: if txn.writes { Kind::Txn } else { Kind::ReadTxn },
        table: if table.is_empty() { DEFAULT_TABLE } else { table },
        key: txn.keys[0],
        value,
        request_id,
        ticket,
        caller,
        trace,
        ..Request::default()
    })
}

/// Reads a message of exactly two fields: the name of a table, and then a message for that table.
pub fn read_named(message: &[u8], name_field: u64, inner_field: u64) -> Option<(&str, &[u8])> {
    let mut fields = Fields(message);
    let (first, name) = fields.next().flatten()?;
    let (second, inner) = fields.next().flatten()?;
    if first != name_field || second != inner_field || fields.next().is_some() {
        return None;
    }
    let name = std::str::from_utf8(name.bytes()?).ok()?;
    Some((name, inner.bytes()?))
}

fn read_item<'a>(method: Method, item: &'a [u8], limits: Limits) -> Option<Request<'a>> {
    if let Some(kind) = method.kind {
        return Request::for_router(kind, item, limits);
    }
    let mut fields = Fields(item);
    let (kind, request) = fields.next().flatten()?;
    if fields.next().is_some() {
        return None;
    }
    Request::for_router(Kind::of(kind)?, request.bytes()?, limits)
}

/// Whether the requests of a batch can be sent together. No two may have the same key, because requests of
/// one key go one after the other. All of them must be retryable, or none, because the two kinds have
/// different time limits.
fn are_apart(requests: &[Request<'_>]) -> bool {
    let [first, others @ ..] = requests else { return true };
    if others.is_empty() {
        return true;
    }
    let mut keys = HashSet::with_capacity(requests.len());
    others.iter().all(|one| one.is_retryable() == first.is_retryable())
        && requests.iter().all(|one| keys.insert(one.key))
}

pub fn check_key(key: &[u8]) -> Checked {
    Rule::Empty.require("key", !key.is_empty())?;
    Rule::TooLong.at_most("key", key.len(), KEY_BYTES_MAX)
}

impl<'a> Request<'a> {
    /// `None`: it is invalid, or its trace needs Python.
    fn for_router(kind: Kind, message: &'a [u8], limits: Limits) -> Option<Request<'a>> {
        let request = Request::read(kind, message, limits.value_bytes_max).ok()?;
        request.has_simple_trace(limits).then_some(request)
    }

    /// False: Python has to make its span, or shorten its trace.
    fn has_simple_trace(&self, limits: Limits) -> bool {
        self.trace.fits() && (!limits.has_spans || self.trace.parent.is_empty())
    }

    /// Read a get, a put or a delete.
    pub fn read(kind: Kind, message: &'a [u8], value_bytes_max: usize) -> Checked<Request<'a>> {
        let (options, own) = match kind {
            Kind::Get => (get_request::OPTIONS, get_request::HEAD_ONLY),
            Kind::Put => (put_request::OPTIONS, put_request::VALUE),
            _ => (delete_request::OPTIONS, 0),
        };
        let [context, key, options, own] =
            fields::read(message, [key_request::CTX, key_request::KEY, options, own])?;
        let key = key.bytes()?;
        check_key(key)?;
        let Context { request_id, caller, trace } = Context::checked(context.bytes()?)?;
        let request = Request { kind, key, caller, trace, ..Request::default() };
        if kind == Kind::Get {
            let read = ReadOptions::read(options.bytes()?, false)?;
            return Ok(Request { read, head_only: own.flag()?, ..request });
        }
        let value = own.bytes()?;
        let write = WriteOptions::read(options.bytes()?, kind == Kind::Delete, !request_id.is_empty())?;
        write.check(kind == Kind::Delete, value.len(), value_bytes_max)?;
        Ok(Request { value, request_id, write, ..request })
    }

    /// Whether the request may be sent again if nothing is known of the first attempt.
    pub fn is_retryable(&self) -> bool {
        !self.kind.rules().is_write || !self.request_id.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }

    /// Add the request to a `flotta.storage.v1.OperationFrame`. `head`: the serialised fields that are the same for
    /// all requests to the shard. `deadline_ms`: the time left.
    pub fn put_into(&self, frame: &mut Vec<u8>, head: &[u8], call: u64, deadline_ms: u64) {
        let [consistency, mode, staleness, revision] = self.read.fields();
        let [ttl, version, absence] = self.write.fields();
        let [default_ttl, expiry_time, kept_expiry] = self.write.expiry_fields();
        let head_only = (operation::HEAD_ONLY, u64::from(self.head_only));
        let numbers = [
            (operation::CALL, call),
            (operation::KIND, self.kind as u64),
            (operation::DEADLINE_MS, deadline_ms),
            head_only,
            consistency,
            mode,
            staleness,
            revision,
            ttl,
            version,
            absence,
            default_ttl,
            expiry_time,
            kept_expiry,
            (operation::TICKET, self.ticket),
        ];
        let is_scan = matches!(
            self.kind,
            Kind::Scan | Kind::ScanIndex | Kind::ScanExtended | Kind::ScanShards | Kind::ScanShardsExtended
        );
        let texts = [
            (operation::KEY, self.key),
            (if is_scan { operation::SCAN } else { operation::VALUE }, self.value),
            (operation::TRACEPARENT, self.trace.parent.as_bytes()),
            (operation::TRACESTATE, self.trace.state.as_bytes()),
            (operation::REQUEST_ID, self.request_id.as_bytes()),
        ];
        let of_numbers: usize = numbers.iter().map(|(field, number)| number_field_len(*field, *number)).sum();
        let of_texts: usize = texts.iter().map(|(field, text)| bytes_field_len(*field, text.len())).sum();
        put_head(frame, operation_frame::OPERATIONS, head.len() + of_numbers + of_texts);
        frame.reserve(head.len() + of_numbers + of_texts);
        frame.extend_from_slice(head);
        numbers.iter().for_each(|(field, number)| put_number(frame, *field, *number));
        texts.iter().for_each(|(field, text)| put_bytes(frame, *field, text));
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub const LIMITS: Limits =
        Limits { value_bytes_max: 100, items_max: 3, batch_bytes_max: 200, has_spans: false };

    /// A message with these fields, each of them text.
    pub fn message(fields: &[(u64, &[u8])]) -> Vec<u8> {
        let mut out = Vec::new();
        for (field, text) in fields {
            put_head(&mut out, *field, text.len());
            out.extend_from_slice(text);
        }
        out
    }

    fn one(path: &str, message: &[u8]) -> Option<Request<'static>> {
        let message = message.to_vec().leak();
        read(Method::of(path).unwrap(), message, LIMITS).map(|requests| requests[0])
    }

    const PUT: &str = "/kvdb.gateway.KvGateway/Put";
    const GET: &str = "/kvdb.gateway.KvGateway/Get";
    const BATCH: &str = "/flotta.kv.v1.Kv/Batch";

    #[test]
    fn put_has_key_value_and_optional_request_id() {
        let found = one(PUT, &message(&[(2, b"key"), (3, b"value")])).unwrap();
        assert_eq!((found.kind, found.key, found.value), (Kind::Put, &b"key"[..], &b"value"[..]));
        assert!(!found.is_retryable());
        let id = message(&[(1, b"id")]);
        let guarded = one(PUT, &message(&[(1, &id), (2, b"key"), (4, b"\x08\x02\x10\x01")])).unwrap();
        assert_eq!((guarded.request_id, guarded.is_retryable()), ("id", true));
        let without_options = message(&[(1, &id), (2, b"key")]);
        assert_eq!(one(PUT, &without_options).unwrap().request_id, "id");
        assert_eq!(one(GET, &without_options).unwrap().request_id, "");
    }

    #[test]
    fn router_takes_no_invalid_request() {
        let key = (2, &b"key"[..]);
        let new = message(&[(5, b"new")]);
        let others: [&[(u64, &[u8])]; 9] = [
            &[(3, b"no key")],
            &[(2, &[b'k'; 1025])],
            &[key, (3, &[0; 101])],
            &[key, key],
            &[key, (9, b"new")],
            &[key, (1, &new)],
            &[key, (1, b"\x0a\x01\xff")],
            &[key, (4, b"\x10\x01")],
            &[key, (4, b"\x08\x04")],
        ];
        for fields in others {
            assert_eq!(one(PUT, &message(fields)), None, "{fields:?}");
        }
        assert_eq!(one(GET, &message(&[key, (3, b"\x08\x03")])), None);
    }

    #[test]
    fn traced_requests_fall_back_when_tracing_is_on() {
        let parent = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let traced = message(&[(1, &message(&[(4, parent)])), (2, b"key")]);
        let method = Method::of(GET).unwrap();
        assert!(read(method, &traced, LIMITS).is_some());
        let limits = Limits { has_spans: true, ..LIMITS };
        assert!(read(method, &traced, limits).is_none());
        assert!(read(method, &message(&[(1, &message(&[(4, b"00-")])), (2, b"key")]), limits).is_some());
    }

    #[test]
    fn batch_is_accepted_only_if_every_item_is() {
        let put = |key: &'static [u8]| message(&[(2, &message(&[(2, key), (3, b"v")]))]);
        let get = |key: &'static [u8]| message(&[(1, &message(&[(2, key)]))]);
        let batch = |items: &[Vec<u8>]| {
            let fields: Vec<(u64, &[u8])> = items.iter().map(|item| (1, &item[..])).collect();
            message(&fields)
        };
        let is_accepted =
            |items: &[Vec<u8>]| read(Method::of(BATCH).unwrap(), &batch(items), LIMITS).is_some();
        assert!(is_accepted(&[put(b"a"), put(b"b")]) && is_accepted(&[get(b"a"), get(b"b")]));
        assert!(!is_accepted(&[]) && !is_accepted(&[put(b"a"), put(b"a")]), "in the order of their keys");
        assert!(!is_accepted(&[put(b"a"), get(b"b")]), "one may be repeated, and the other may not");
        assert!(!is_accepted(&[get(b"a"), get(b"b"), get(b"c"), get(b"d")]), "too many");
        assert!(!is_accepted(&[message(&[(4, b"")])]) && !is_accepted(&[vec![]]));
    }

    #[test]
    fn keys_of_a_batch_get_share_their_options() {
        let method = Method::of("/kvdb.gateway.KvGateway/BatchGet").unwrap();
        let mut batch = message(&[(2, b"a"), (2, b"b"), (2, b"a"), (3, b"\x08\x02")]);
        batch.extend_from_slice(b"\x20\x01");
        let requests = read(method, &batch, LIMITS).unwrap();
        assert_eq!(requests.iter().map(|get| get.key).collect::<Vec<_>>(), [b"a", b"b", b"a"]);
        assert!(requests.iter().all(|get| get.head_only && get.read.any_replica()));
        let key = (2, &b"key"[..]);
        let invalid: [&[(u64, &[u8])]; 4] = [&[], &[key; 4], &[key, (2, b"")], &[key, (3, b"\x08\x03")]];
        for fields in invalid {
            assert_eq!(read(method, &message(fields), LIMITS), None, "{fields:?}");
        }
    }

    #[test]
    fn tables_are_named_first() {
        let put = message(&[(2, b"key")]);
        let method = Method::of("/flotta.kv.v2.Kv/Put").unwrap();
        let named = message(&[(1, b"books"), (2, &put)]);
        let requests = read(method, &named, LIMITS).unwrap();
        assert_eq!((requests[0].table, requests.len(), requests[0].key), ("books", 1, &b"key"[..]));
        for other in
            [message(&[(2, &put)]), message(&[(1, b"books")]), message(&[(1, b"a"), (2, &put), (2, &put)])]
        {
            assert!(read(method, &other, LIMITS).is_none());
        }
        assert!(
            Method::of("/flotta.txn.v1.Snapshots/Scan").is_none()
                && Method::of("/flotta.kv.v1.Kv/Put").is_none()
        );
    }

    #[test]
    fn operation_matches_the_client_request() {
        let request = Request { key: b"key", head_only: true, ..Request::default() };
        let mut frame = Vec::new();
        request.put_into(&mut frame, b"\x1a\x01s\x20\x07", 300, 5);
        let expected = b"\x0a\x13\x1a\x01s\x20\x07\x08\xac\x02\x10\x01\x38\x05\x68\x01\x2a\x03key";
        assert_eq!(frame, expected);
    }
}
