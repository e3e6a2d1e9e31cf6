// Command migrate creates and lists the data that the acceptance test etcd-migrate moves from etcd to Balsa.
//
//	migrate seed ENDPOINT        writes keys and leases that are easy to import incorrectly
//	migrate dump ENDPOINT        prints one line for each key and each lease of that member
//	migrate inflate FILE BYTES   adds keys to the snapshot of an empty etcd, and prints their lines
package main

import (
	"bufio"
	"context"
	"crypto/sha256"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var stdout = bufio.NewWriter(os.Stdout)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Minute)
	defer cancel()
	switch args := os.Args[1:]; {
	case len(args) == 2 && args[0] == "seed":
		seed(ctx, connect(args[1]))
	case len(args) == 2 && args[0] == "dump":
		dump(ctx, connect(args[1]))
	case len(args) == 3 && args[0] == "inflate":
		inflate(args[1], must(strconv.ParseInt(args[2], 10, 64)))
	default:
		log.Fatal("usage: migrate seed ENDPOINT | dump ENDPOINT | inflate FILE BYTES")
	}
	check(stdout.Flush())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func connect(endpoint string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, DialTimeout: 10 * time.Second}))
}

func seed(ctx context.Context, client *clientv3.Client) {
	put := func(key, value string, options ...clientv3.OpOption) int64 {
		return must(client.Put(ctx, "seed/"+key, value, options...)).Header.Revision
	}
	remove := func(key string) { must(client.Delete(ctx, "seed/"+key)) }
	grant := func(id, ttl int64) clientv3.OpOption {
		request := &etcdserverpb.LeaseGrantRequest{ID: id, TTL: ttl}
		return clientv3.WithLease(clientv3.LeaseID(must(clientv3.RetryLeaseClient(client).LeaseGrant(ctx, request)).ID))
	}

	// These keys have lost their early history to a compaction.
	put("compacted/overwritten", "1")
	put("compacted/overwritten", "2")
	put("compacted/deleted", "1")
	remove("compacted/deleted")
	must(client.Compact(ctx, put("compacted/last", "1"), clientv3.WithCompactPhysical()))

	for version := range 50 {
		put("overwritten", strconv.Itoa(version))
	}
	put("recreated", "1")
	remove("recreated")
	put("recreated", "2")
	put("empty", "")
	put("json", `{"spaces":  1.0}`)
	put("binary/\x00\xff\xfe", "\x00\xff\xfe")
	put("long/"+strings.Repeat("k", 4000), "1")
	put("large", strings.Repeat("v", 1_000_000))
	must(client.Txn(ctx).Then(
		clientv3.OpPut("seed/txn/b", "1"), clientv3.OpPut("seed/txn/a", "2"), clientv3.OpDelete("seed/compacted/last"),
	).Commit())

	// ID 0 lets etcd choose. Balsa encodes IDs below 2^53 differently from larger ones.
	for index, id := range []int64{0, 8, 1 << 53, 1<<63 - 1} {
		lease := grant(id, int64(3600+index))
		put(fmt.Sprintf("leased/%d/a", index), "1", lease)
		put(fmt.Sprintf("leased/%d/b", index), "1", lease)
	}
	put("leased/moved", "1", grant(100, 7200))
	put("leased/moved", "2", grant(101, 7200))
	put("leased/detached", "1", grant(102, 7200))
	put("leased/detached", "2")
	put("leased/revoked", "1", grant(103, 7200))
	must(client.Revoke(ctx, 103))

	// The latest revision is a tombstone, so no live key has it.
	put("deleted", "1")
	remove("deleted")
}

func dump(ctx context.Context, client *clientv3.Client) {
	for start, more := "\x00", true; more; {
		page := must(client.Get(ctx, start, clientv3.WithFromKey(), clientv3.WithLimit(20_000)))
		for _, kv := range page.Kvs {
			printKey(kv)
			start = string(kv.Key) + "\x00"
		}
		more = page.More
	}
	for _, lease := range must(client.Leases(ctx)).Leases {
		status := must(client.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys()))
		slices.SortFunc(status.Keys, slices.Compare)
		fmt.Fprintf(stdout, "lease %x ttl=%d keys=%q\n", lease.ID, status.GrantedTTL, status.Keys)
	}
}

func printKey(kv *mvccpb.KeyValue) {
	fmt.Fprintf(stdout, "key %+q value=%.12x create=%d mod=%d version=%d lease=%x\n",
		kv.Key, sha256.Sum256(kv.Value), kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
}
