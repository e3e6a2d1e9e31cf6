// The workload: closed-loop clients, each with one connection and one request in flight.

package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	keyCount    = 1000
	valueBytes  = 256
	clientCount = 64
	// The CPU time of puts includes this period after the last one, in which the members finish their background work.
	settleTime     = time.Second
	requestTimeout = 30 * time.Second
)

// A client is one connection to one member.
type client interface {
	create(ctx context.Context, key string, value []byte) error
	// put overwrites a key, and returns the write's position in the store's history.
	put(ctx context.Context, key string, value []byte) (revision uint64, err error)
	// get uses the strongest read that the store has.
	get(ctx context.Context, key string) ([]byte, error)
	close()
}

// A result holds the figures of one store in one round.
type result struct {
	version              string
	puts, gets, lonePuts phase
	peakResidentMiB      float64
}

// A phase holds the figures of one kind of request.
type phase struct {
	perSecond                  float64
	median, p99, cpuPerRequest time.Duration
}

// measure runs the whole workload on a new cluster.
func measure(ctx context.Context, store store, duration time.Duration) (result, error) {
	cluster, err := startCluster(ctx, store)
	if err != nil {
		return result{}, err
	}
	defer cluster.stop()

	// The first client uses the leader.
	var workers []*worker
	for nth := range clientCount {
		var client client
		err := await(ctx, "a connection", func() (err error) {
			client, err = store.connect(cluster.addresses[(cluster.leader+nth)%memberCount])
			return err
		})
		if err != nil {
			return result{}, err
		}
		defer client.close()
		workers = append(workers, &worker{client: client})
	}

	items := newItems()
	if err := createAll(ctx, workers, items); err != nil {
		return result{}, err
	}

	figures := result{version: cluster.version}
	for _, step := range []struct {
		load
		into *phase
	}{
		{load{workers, (*worker).put, store.warmUp, 0}, new(phase)},
		{load{workers, (*worker).get, store.warmUp, 0}, new(phase)},
		{load{workers, (*worker).put, duration, settleTime}, &figures.puts},
		{load{workers, (*worker).get, duration, 0}, &figures.gets},
		{load{workers[:1], (*worker).put, duration / 2, 0}, &figures.lonePuts},
	} {
		if *step.into, err = step.run(ctx, cluster, items); err != nil {
			return result{}, err
		}
	}
	figures.peakResidentMiB, err = cluster.peakResidentMiB()
	return figures, err
}

// An item is a key with its own random value, so that a read of the wrong key fails.
type item struct {
	key   string
	value []byte
}

func newItems() []item {
	items := make([]item, keyCount)
	for nth := range items {
		value := make([]byte, valueBytes)
		for at := range value {
			value[at] = 'a' + rand.N[byte](26)
		}
		items[nth] = item{fmt.Sprintf("k%d", nth), value}
	}
	return items
}

func createAll(ctx context.Context, workers []*worker, items []item) error {
	group, ctx := errgroup.WithContext(ctx)
	for first, worker := range workers {
		group.Go(func() error {
			for nth := first; nth < len(items); nth += len(workers) {
				if err := worker.client.create(ctx, items[nth].key, items[nth].value); err != nil {
					return fmt.Errorf("create %s: %w", items[nth].key, err)
				}
			}
			return nil
		})
	}
	return group.Wait()
}

// A worker sends the requests of one client, and checks the responses.
type worker struct {
	client       client
	lastRevision uint64
}

func (w *worker) put(ctx context.Context, item item) error {
	revision, err := w.client.put(ctx, item.key, item.value)
	if err != nil {
		return fmt.Errorf("put %s: %w", item.key, err)
	}
	if revision <= w.lastRevision {
		return fmt.Errorf("put %s: revision %d follows revision %d", item.key, revision, w.lastRevision)
	}
	w.lastRevision = revision
	return nil
}

func (w *worker) get(ctx context.Context, item item) error {
	value, err := w.client.get(ctx, item.key)
	if err != nil {
		return fmt.Errorf("get %s: %w", item.key, err)
	}
	if !bytes.Equal(value, item.value) {
		return fmt.Errorf("get %s: expected %q, got %q", item.key, item.value, value)
	}
	return nil
}

// A load repeats one kind of request on random keys.
type load struct {
	workers          []*worker
	request          func(*worker, context.Context, item) error
	duration, settle time.Duration
}

func (l load) run(ctx context.Context, cluster *cluster, items []item) (phase, error) {
	cpuBefore, err := cluster.cpuTime()
	if err != nil {
		return phase{}, err
	}

	group, ctx := errgroup.WithContext(ctx)
	latencies := make([][]time.Duration, len(l.workers))
	start := time.Now()
	for nth, worker := range l.workers {
		group.Go(func() error {
			for len(latencies[nth]) == 0 || time.Since(start) < l.duration {
				sent := time.Now()
				if err := l.request(worker, ctx, items[rand.N(len(items))]); err != nil {
					return err
				}
				latencies[nth] = append(latencies[nth], time.Since(sent))
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return phase{}, err
	}
	elapsed := time.Since(start)

	time.Sleep(l.settle)
	cpuAfter, err := cluster.cpuTime()
	if err != nil {
		return phase{}, err
	}

	sorted := slices.Concat(latencies...)
	slices.Sort(sorted)
	count := len(sorted)
	return phase{
		perSecond:     float64(count) / elapsed.Seconds(),
		median:        sorted[count/2],
		p99:           sorted[count*99/100],
		cpuPerRequest: (cpuAfter - cpuBefore) / time.Duration(count),
	}, nil
}
