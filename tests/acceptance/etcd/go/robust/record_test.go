package robust

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"golang.org/x/time/rate"
)

const (
	clientsPerNode = 2
	callsPerSecond = 400
	// How far behind the newest revision a compaction or the start of a watch may be.
	lagRevisionsMax = 60
)

// A watcher has many watches on one stream to one node. etcd's recording client is not safe for more than one at a time.
type watcher struct {
	client *clientv3.Client
	start  time.Time
	// The revision of the last event of its watch of all keys.
	reached atomic.Int64
	mutex   sync.Mutex
	report  report.ClientReport
}

// record runs the load, compactions and watches on every node, through one fault after the other.
func record(t *testing.T, nodes cluster, load load, faults []fault, random *rand.Rand) (reports []report.ClientReport) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*patience)
	defer cancel()
	ids, start := identity.NewIDProvider(), time.Now()
	var clients []*client.RecordingClient
	connect := func(urls ...string) *client.RecordingClient {
		recording, err := client.NewRecordingClient(urls, ids, start)
		require.NoError(t, err)
		t.Cleanup(func() { _ = recording.Close() })
		clients = append(clients, recording)
		return recording
	}
	// The validators want a read of the empty store, and the first and the last write to succeed.
	admin := connect(nodes.urls()...)
	_, err := admin.Get(ctx, "first")
	require.NoError(t, err)
	_, err = admin.Put(ctx, "first", "1")
	require.NoError(t, err)

	var watchers []*watcher
	var watching, writing sync.WaitGroup
	writingCtx, endWriting := context.WithCancel(ctx)
	defer endWriting()
	shared := traffic.RunTrafficLoopParam{
		QPSLimiter:                         rate.NewLimiter(callsPerSecond, 20),
		IDs:                                ids,
		LeaseIDStorage:                     identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(2),
		KeyStore:                           traffic.NewKeyStore(10, "key"),
		Storage:                            traffic.NewKubernetesStorage(),
		Finish:                             writingCtx.Done(),
	}
	for _, node := range nodes {
		watchers = append(watchers, &watcher{client: node.client, start: start, report: report.ClientReport{ClientID: ids.NewClientID()}})
		for range clientsPerNode {
			recording := connect(node.url)
			writing.Go(func() { load.RunKeyValueLoop(ctx, recording, shared) })
		}
	}
	reached := func() (revisions []int64) {
		for _, w := range watchers {
			revisions = append(revisions, w.reached.Load())
		}
		return revisions
	}
	newest := func() int64 { return slices.Max(reached()) }
	recent := func() int64 { return max(2, newest()-rand.Int64N(lagRevisionsMax)) }
	for _, w := range watchers {
		watching.Go(func() { w.watchAll(ctx) })
		watching.Go(func() { w.watchBriefly(ctx, load.prefix, recent) })
		watching.Go(func() { w.watchBriefly(ctx, load.prefix, recent) })
		watching.Go(func() { every(ctx, 20*time.Millisecond, func() { _ = w.client.RequestProgress(ctx) }) })
	}
	// Unlike etcd's own, this compactor takes only what some watch has seen: persisted needs the events of every revision.
	writing.Go(func() { every(writingCtx, 500*time.Millisecond, func() { _, _ = admin.Compact(ctx, recent()) }) })

	awaitAll := func(revision int64, when string) {
		nodes.await(t, fmt.Sprintf("revision %d in the watches of all nodes %s", revision, when), func() bool { return slices.Min(reached()) >= revision })
	}
	awaitAll(100, "at the start")
	for _, fault := range faults {
		revisions := 20 + random.Int64N(100)
		fault.inject(t, nodes, func() {
			goal := newest() + revisions
			nodes.await(t, "writes during "+fault.name, func() bool { return newest() >= goal })
		})
		awaitAll(newest()+100, "after "+fault.name)
	}
	endWriting()
	writing.Wait()
	last, err := admin.Put(ctx, "last", "1")
	require.NoError(t, err)
	awaitAll(last.Header.Revision, "at the end")
	for _, recording := range clients {
		// The model lets a failed write take effect only until shortly after the last call of its client.
		_, err := recording.Get(ctx, "last")
		require.NoError(t, err)
		reports = append(reports, recording.Report())
	}
	cancel()
	watching.Wait()
	for _, w := range watchers {
		reports = append(reports, w.report)
	}
	return reports
}

// watchAll follows all keys, and leaves out only what has been compacted.
func (w *watcher) watchAll(ctx context.Context) {
	for next := int64(2); ctx.Err() == nil; {
		request := model.WatchRequest{Revision: next, WithPrefix: true, WithPrevKV: true}
		w.watch(ctx, request, func(response clientv3.WatchResponse) {
			for _, event := range response.Events {
				w.reached.Store(event.Kv.ModRevision)
			}
			next = max(next, w.reached.Load()+1, response.CompactRevision)
		})
	}
}

// watchBriefly starts and cancels watches of busy and of quiet keys: from the past, from now and from the future.
func (w *watcher) watchBriefly(ctx context.Context, prefix string, recent func() int64) {
	requests := []model.WatchRequest{{Key: prefix, WithPrefix: true}, {WithPrefix: true}, {Key: prefix + "1"}}
	every(ctx, 50*time.Millisecond, func() {
		request := requests[rand.IntN(len(requests))]
		request.Revision = []int64{recent(), recent(), 0, recent() + lagRevisionsMax}[rand.IntN(4)]
		request.WithPrevKV, request.WithProgressNotify = rand.IntN(2) == 0, rand.IntN(2) == 0
		brief, cancel := context.WithTimeout(ctx, rand.N(1500*time.Millisecond))
		defer cancel()
		w.watch(brief, request, func(clientv3.WatchResponse) {})
	})
}

// watch records one watch until it ends. The client resumes it by itself when its connection breaks.
func (w *watcher) watch(ctx context.Context, request model.WatchRequest, seen func(clientv3.WatchResponse)) {
	options := []clientv3.OpOption{clientv3.WithRev(request.Revision)}
	if request.WithPrefix {
		options = append(options, clientv3.WithPrefix())
	}
	if request.WithPrevKV {
		options = append(options, clientv3.WithPrevKV())
	}
	if request.WithProgressNotify {
		options = append(options, clientv3.WithProgressNotify())
	}
	watch := model.WatchOperation{Request: request}
	for response := range w.client.Watch(ctx, request.Key, options...) {
		watch.Responses = append(watch.Responses, client.ToWatchResponse(response, w.start))
		seen(response)
	}
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.report.Watch = append(w.report.Watch, watch)
}

func every(ctx context.Context, period time.Duration, do func()) {
	for pace := rate.NewLimiter(rate.Every(period), 1); pace.Wait(ctx) == nil; {
		do()
	}
}
