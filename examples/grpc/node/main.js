// Creates an order, pays it together with a job, finds it by an index, and watches for the worker's receipt.
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { Code, ConnectError, createClient } from "@connectrpc/connect";
import { createGrpcTransport } from "@connectrpc/connect-node";

import { IndexQueries } from "./stubs/flotta/indexes_pb.js";
import { Jobs } from "./stubs/flotta/jobs_pb.js";
import { Kv } from "./stubs/flotta/kv_tables_pb.js";
import { Compare_Target } from "./stubs/flotta/txn_pb.js";
import { Watches } from "./stubs/flotta/watch_pb.js";
import { Status_Code as Status } from "./stubs/kvdb/gateway_pb.js";

const FAILED_CONDITION = [Status.ALREADY_EXISTS, Status.VERSION_MISMATCH];
const TRY_LATER = [Status.RATE_LIMITED, Status.UNAVAILABLE, Status.NOT_LEADER, Status.SHARD_MOVED];
const UNKNOWN = [Status.TIMEOUT, Status.INTERNAL];
const UNKNOWN_IN_GRPC = [Code.DeadlineExceeded, Code.Unavailable, Code.Canceled, Code.Internal, Code.Unknown, Code.Aborted];

// Retries a request under one request id, so a write is applied at most once. Its error says whether the request was
// rejected, or may have been applied.
async function call(send) {
  const ctx = { requestId: `flotta:${Date.now()}:${randomUUID()}` };
  let outcome = "rejected";
  for (let attempt = 0; ; attempt++) {
    let mayRetry, reason;
    let backoffMs = 50 << attempt;
    try {
      const response = await send(ctx, { timeoutMs: 10_000 });
      const { code, message, retryAfterMs } = response.status;
      if (code === Status.OK) return response;
      if (FAILED_CONDITION.includes(code)) outcome = "rejected"; // also the outcome of every earlier attempt
      if (UNKNOWN.includes(code)) outcome = "outcome unknown";
      mayRetry = UNKNOWN.includes(code) || TRY_LATER.includes(code);
      reason = `${Status[code]}: ${message}`;
      backoffMs = Math.max(backoffMs, Number(retryAfterMs));
    } catch (error) {
      const { code, message } = ConnectError.from(error);
      if (UNKNOWN_IN_GRPC.includes(code)) outcome = "outcome unknown";
      mayRetry = UNKNOWN_IN_GRPC.includes(code) || code === Code.ResourceExhausted;
      reason = message;
    }
    if (!mayRetry || attempt === 7) throw new Error(`${outcome}: ${reason}`);
    await sleep(backoffMs);
  }
}

const sendToken = (next) => (request) => {
  request.header.set("authorization", `Bearer ${process.env.FLOTTA_TOKEN}`);
  return next(request);
};
const transport = createGrpcTransport({
  baseUrl: `https://${process.env.GATEWAY}`,
  nodeOptions: { ca: readFileSync(process.env.CA_FILE) },
  interceptors: [sendToken],
});
const json = (value) => Buffer.from(JSON.stringify(value));
const text = (bytes) => Buffer.from(bytes).toString();

if (process.argv.length !== 3) throw new Error("usage: node main.js NUMBER");
const number = Number(process.argv[2]);
const key = Buffer.from(`order:${number}`);

// The watch delivers every change after its first message.
const receipt = { table: "orders", prefix: Buffer.from(`receipt:${number}`) };
const watch = createClient(Watches, transport).watch(receipt, { timeoutMs: 120_000 });
const messages = watch[Symbol.asyncIterator]();
await messages.next();

const put = { key, value: json({ customer: "ann", paid: false }), options: { ifNotExists: true } };
const kv = createClient(Kv, transport);
const created = await call((ctx, options) => kv.put({ table: "orders", put: { ctx, ...put } }, options));
console.log("created", text(key));

// The job exists only if the order is paid, and the order is paid only if it is unchanged.
const txn = {
  compares: [{ key, target: Compare_Target.VERSION, version: created.version }],
  success: [{ step: { case: "put", value: { key, value: json({ customer: "ann", paid: true }) } } }],
};
const commit = { tables: [{ name: "orders", txn }], jobs: [{ queue: "receipts", body: json({ order: number }) }] };
const paid = await call((ctx, options) => createClient(Jobs, transport).commit({ ctx, ...commit }, options));
if (!paid.succeeded) throw new Error("another client has changed the order");
console.log("enqueued", paid.jobIds[0]);

const query = { table: "orders", index: "by_customer", equals: [{ values: ["ann"] }, { values: ["true"] }], scan: {} };
do {
  const page = await call((_, options) => createClient(IndexQueries, transport).queryText(query, options));
  for (const entry of page.entries) console.log("paid", text(entry.key));
  query.scan.pageToken = page.nextPageToken;
} while (query.scan.pageToken.length > 0);

let row;
while (!row) {
  const { changes } = (await messages.next()).value;
  row = changes.flatMap((change) => change.rows).find((changed) => receipt.prefix.equals(changed.key));
}
console.log("receipt", text(row.value));
process.exit(); // the watch would keep the process running
