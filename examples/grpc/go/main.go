// Creates an order, pays it together with a job, finds it by an index, and watches for the worker's receipt.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"time"

	indexes "flotta/indexes/v1"
	jobs "flotta/jobs/v1"
	kv1 "flotta/kv/v1"
	kv "flotta/kv/v2"
	gw "flotta/kvdb/gateway"
	txn "flotta/txn/v1"
	watch "flotta/watch/v1"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

type reply interface{ GetStatus() *gw.Status }

// call retries a request under one request id, so a write is applied at most once. Its error says whether the
// request was rejected, or may have been applied.
func call[R reply](parent context.Context, send func(context.Context, *gw.RequestContext) (R, error)) (R, error) {
	id := &gw.RequestContext{RequestId: fmt.Sprintf("flotta:%d:%s", time.Now().UnixMilli(), rand.Text())}
	outcome := "rejected"
	for attempt := 0; ; attempt++ {
		ctx, cancel := context.WithTimeout(parent, 10*time.Second)
		response, err := send(ctx, id)
		cancel()
		result := response.GetStatus()
		mayRetry := false
		switch result.GetCode() {
		case gw.Status_OK:
			return response, nil
		case gw.Status_ALREADY_EXISTS, gw.Status_VERSION_MISMATCH: // also the outcome of every earlier attempt
			outcome = "rejected"
		case gw.Status_RATE_LIMITED, gw.Status_UNAVAILABLE, gw.Status_NOT_LEADER, gw.Status_SHARD_MOVED:
			mayRetry = true
		case gw.Status_TIMEOUT, gw.Status_INTERNAL:
			outcome, mayRetry = "outcome unknown", true
		}
		switch status.Code(err) {
		case codes.DeadlineExceeded, codes.Unavailable, codes.Canceled, codes.Internal, codes.Unknown:
			outcome, mayRetry = "outcome unknown", true
		case codes.ResourceExhausted:
			mayRetry = true
		}
		if !mayRetry || attempt == 7 {
			if err == nil {
				err = fmt.Errorf("%v: %s", result.GetCode(), result.GetMessage())
			}
			return response, fmt.Errorf("%s: %w", outcome, err)
		}
		time.Sleep(max(50*time.Millisecond<<attempt, time.Duration(result.GetRetryAfterMs())*time.Millisecond))
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: orders NUMBER")
	}
	number := os.Args[1]
	key := []byte("order:" + number)
	tls := must(credentials.NewClientTLSFromFile(os.Getenv("CA_FILE"), ""))
	largeValues := grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(32 << 20))
	conn := must(grpc.NewClient(os.Getenv("GATEWAY"), grpc.WithTransportCredentials(tls), largeValues))
	defer conn.Close()
	root := metadata.AppendToOutgoingContext(context.Background(), "authorization", "Bearer "+os.Getenv("FLOTTA_TOKEN"))

	// The watch delivers every change after its first message.
	receipt := &watch.WatchRequest{Table: "orders", Prefix: []byte("receipt:" + number)}
	watching, stop := context.WithTimeout(root, 2*time.Minute)
	defer stop()
	changes := must(watch.NewWatchesClient(conn).Watch(watching, receipt))
	must(changes.Recv())

	created := must(call(root, func(ctx context.Context, id *gw.RequestContext) (*gw.PutResponse, error) {
		value := []byte(`{"customer": "ann", "paid": false}`)
		put := &gw.PutRequest{Ctx: id, Key: key, Value: value, Options: &gw.WriteOptions{IfNotExists: true}}
		return kv.NewKvClient(conn).Put(ctx, &kv.PutRequest{Table: "orders", Put: put})
	}))
	fmt.Println("created", string(key))

	// The job exists only if the order is paid, and the order is paid only if it is unchanged.
	pay := &txn.PutStep{Key: key, Value: []byte(`{"customer": "ann", "paid": true}`)}
	orders := &txn.CrossShardRequest_Table{Name: "orders", Txn: &txn.Txn{
		Compares: []*txn.Compare{{Key: key, Target: txn.Compare_VERSION, Version: created.Version}},
		Success:  []*txn.Step{{Step: &txn.Step_Put{Put: pay}}},
	}}
	job := &jobs.Job{Queue: "receipts", Body: fmt.Appendf(nil, `{"order": %s}`, number)}
	paid := must(call(root, func(ctx context.Context, id *gw.RequestContext) (*jobs.CommitResponse, error) {
		request := &jobs.CommitRequest{Ctx: id, Jobs: []*jobs.Job{job}, Tables: []*txn.CrossShardRequest_Table{orders}}
		return jobs.NewJobsClient(conn).Commit(ctx, request)
	}))
	if !paid.Succeeded {
		log.Fatal("another client has changed the order")
	}
	fmt.Println("enqueued", paid.JobIds[0])

	equals := []*indexes.TextQueryRequest_Match{{Values: []string{"ann"}}, {Values: []string{"true"}}}
	query := &indexes.TextQueryRequest{Table: "orders", Index: "by_customer", Equals: equals, Scan: &kv1.ScanRequest{}}
	for more := true; more; more = len(query.Scan.PageToken) > 0 {
		page := must(call(root, func(ctx context.Context, _ *gw.RequestContext) (*kv1.ScanResponse, error) {
			return indexes.NewIndexQueriesClient(conn).QueryText(ctx, query)
		}))
		for _, entry := range page.Entries {
			fmt.Println("paid", string(entry.Key))
		}
		query.Scan.PageToken = page.NextPageToken
	}

	for {
		for _, change := range must(changes.Recv()).Changes {
			for _, row := range change.Rows {
				if string(row.Key) == string(receipt.Prefix) {
					fmt.Println("receipt", string(row.Value))
					return
				}
			}
		}
	}
}
