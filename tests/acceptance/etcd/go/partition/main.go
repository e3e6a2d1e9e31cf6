// Command partition is the client side of the acceptance test etcd-partition. Its arguments are the etcd endpoints, starting with
// the follower to isolate. It prints "cut" or "heal" when the test must change the network, and finally its figures.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
)

const (
	clientCount     = 30
	leaseSeconds    = 8
	electionTimeout = 500 * time.Millisecond
	callTimeout     = 2 * time.Second
	// Longer than a lease, and than the node's two periods of 5 s for detecting that its watches have no quorum.
	loadTime   = 12 * time.Second
	eventCount = 20
)

func main() {
	endpoints := os.Args[1:]
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	strict := etcd.WithRequireLeader(ctx)
	isolated, majority := connect(endpoints[:1]), connect(endpoints[1:])

	var clients []*etcd.Client
	for i := range clientCount {
		client := connect(endpoints)
		lease := must(client.Grant(strict, leaseSeconds)).ID
		must(client.Put(strict, fmt.Sprint("lease/", i), "", etcd.WithLease(lease)))
		// Vary the position of the round-robin balancer, so that the keep-alive streams spread over all members.
		for range i % len(endpoints) {
			must(client.Get(strict, "key"))
		}
		must(client.KeepAlive(strict, lease))
		clients = append(clients, client)
	}
	patientWatch := isolated.Watch(ctx, "event", etcd.WithCreatedNotify())
	strictWatch := isolated.Watch(strict, "event", etcd.WithCreatedNotify())
	<-patientWatch
	<-strictWatch

	fmt.Println("cut")
	for must(isolated.Status(ctx, endpoints[0])).Leader != 0 {
		time.Sleep(10 * time.Millisecond)
	}
	leaderless := time.Now()
	if last := <-strictWatch; !errors.Is(last.Err(), rpctypes.ErrNoLeader) {
		log.Fatalf("the watch that requires a leader ended with %v", last.Err())
	}
	watchEnded := time.Since(leaderless)
	if watchEnded > 3*electionTimeout+callTimeout {
		log.Fatalf("the watch that requires a leader ended after %v", watchEnded)
	}
	time.Sleep(time.Until(leaderless.Add(3 * electionTimeout)))

	reads, writes, rejected := load(strict, clients)
	if alive := must(majority.Get(ctx, "lease/", etcd.WithPrefix())).Count; alive != clientCount {
		log.Fatalf("only %d of %d leases are alive", alive, clientCount)
	}
	if applied := must(majority.Get(ctx, "key")).Kvs[0].Version; applied != writes || rejected == 0 {
		log.Fatalf("%d writes succeeded and %d were rejected, but %d were applied", writes, rejected, applied)
	}

	for i := range eventCount {
		must(majority.Put(ctx, "event", strconv.Itoa(i)))
	}
	fmt.Println("heal")
	expectEvents(patientWatch)
	fmt.Printf("%d reads and %d writes without a timeout, %d writes rejected, %d of %d leases kept, watch ended after %d ms\n",
		reads, writes, rejected, clientCount, clientCount, watchEnded.Milliseconds())
}

// load reads and writes with all clients. Every read must succeed, and a write may fail only with "no leader".
func load(ctx context.Context, clients []*etcd.Client) (reads, writes, rejected int64) {
	var readCount, writeCount, rejectedCount atomic.Int64
	var running sync.WaitGroup
	end := time.Now().Add(loadTime)
	for _, client := range clients {
		running.Go(func() {
			for round := 0; time.Now().Before(end); round++ {
				call, cancel := context.WithTimeout(ctx, callTimeout)
				// An uneven mix makes both kinds of call reach every member.
				if round%4 != 0 {
					must(client.Get(call, "key"))
					readCount.Add(1)
				} else if _, err := client.Put(call, "key", "value"); err == nil {
					writeCount.Add(1)
				} else if errors.Is(err, rpctypes.ErrNoLeader) {
					rejectedCount.Add(1)
				} else {
					log.Fatalf("a write failed: %v", err)
				}
				cancel()
				time.Sleep(time.Duration(100+round%7*20) * time.Millisecond)
			}
		})
	}
	running.Wait()
	return readCount.Load(), writeCount.Load(), rejectedCount.Load()
}

// expectEvents checks that a watch receives each event that was written during the partition, in order.
func expectEvents(watch etcd.WatchChan) {
	for next := 0; next < eventCount; {
		response, isOpen := <-watch
		if !isOpen || response.Err() != nil {
			log.Fatalf("the watch ended after %d events: %v", next, response.Err())
		}
		for _, event := range response.Events {
			if string(event.Kv.Value) != strconv.Itoa(next) {
				log.Fatalf("expected event %d, but got %s", next, event.Kv.Value)
			}
			next++
		}
	}
}

// connect returns a client that compresses its requests, so that the test also covers gzip on unary calls and streams.
func connect(endpoints []string) *etcd.Client {
	compress := grpc.WithDefaultCallOptions(grpc.UseCompressor(gzip.Name))
	return must(etcd.New(etcd.Config{Endpoints: endpoints, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{compress, grpc.WithNoProxy()}}))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}
