// Package client calls the nodes in ETCD_URLS with etcd's client for Go. Each test has its name in front of its keys.
package client

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
)

var urls = strings.Split(os.Getenv("ETCD_URLS"), ",")

func TestPutAndGet(t *testing.T) {
	ctx, client, key := connect(t)
	first := must(client.Put(ctx, key, "\x00\xff")).Header.Revision
	require.Equal(t, "\x00\xff", string(must(client.Put(ctx, key, "b", etcd.WithPrevKV())).PrevKv.Value))
	got := must(client.Get(ctx, key)).Kvs[0]
	require.Equal(t, []any{"b", first, first + 1, int64(2)}, []any{string(got.Value), got.CreateRevision, got.ModRevision, got.Version})
}

func TestRangeAndDelete(t *testing.T) {
	ctx, client, key := connect(t)
	for _, name := range []string{"b", "c", "a"} {
		must(client.Put(ctx, key+name, name))
	}
	page := must(client.Get(ctx, key, etcd.WithPrefix(), etcd.WithLimit(2), etcd.WithSort(etcd.SortByModRevision, etcd.SortDescend)))
	require.Equal(t, []any{"a c", int64(3), true}, []any{values(page), page.Count, page.More})
	require.EqualValues(t, 2, must(client.Delete(ctx, key+"a", etcd.WithRange(key+"c"))).Deleted)
	require.Equal(t, "c", values(must(client.Get(ctx, key, etcd.WithPrefix()))))
}

// The Kubernetes API server depends on these message boundaries. REAL_ETCD shows that etcd has them too.
func TestRangeStream(t *testing.T) {
	ctx, client, key := connect(t)
	const keys = 60
	empty := must(client.Put(ctx, "before"+key, "")).Header.Revision
	for number := range keys + 1 {
		must(client.Put(ctx, fmt.Sprintf("%s%02d", key, number), strings.Repeat("x", 90_000)))
	}
	must(client.Delete(ctx, fmt.Sprint(key, keys)))
	for _, options := range [][]etcd.OpOption{{}, {etcd.WithLimit(30)}, {etcd.WithLimit(keys)}, {etcd.WithLimit(1)}, {etcd.WithRev(empty)}} {
		options = append(options, etcd.WithPrefix())
		whole, received, isComplete := must(client.Get(ctx, key, options...)), 0, false
		for message := range must(client.GetStream(ctx, key, options...)) {
			require.NoError(t, message.Err())
			require.False(t, isComplete, "a message follows the last key")
			part := message.RangeResponse
			received += len(part.Kvs)
			isComplete = received == len(whole.Kvs)
			require.Equal(t, isComplete, part.Header != nil)
			if isComplete {
				require.Equal(t, []any{whole.Count, whole.More}, []any{part.Count, part.More})
			} else {
				require.NotEmpty(t, part.Kvs)
			}
		}
		require.True(t, isComplete)
	}
}

func TestNestedTxn(t *testing.T) {
	ctx, client, key := connect(t)
	absent, put := etcd.Compare(etcd.Version(key), "=", 0), etcd.OpTxn(nil, []etcd.Op{etcd.OpPut(key, "a")}, nil)
	require.True(t, must(client.Txn(ctx).If(absent).Then(put).Commit()).Succeeded)
	again := must(client.Txn(ctx).If(absent).Then(put).Else(etcd.OpGet(key)).Commit())
	require.False(t, again.Succeeded)
	require.Equal(t, "a", string(again.Responses[0].GetResponseRange().Kvs[0].Value))
}

func TestCompact(t *testing.T) {
	ctx, client, key := connect(t)
	old := etcd.WithRev(must(client.Put(ctx, key, "a")).Header.Revision)
	newest := must(client.Delete(ctx, key)).Header.Revision
	require.Equal(t, "a", values(must(client.Get(ctx, key, old))))
	must(client.Compact(ctx, newest))
	_, err := client.Get(ctx, key, old)
	require.ErrorIs(t, err, rpctypes.ErrCompacted)
	require.Equal(t, etcd.EventTypeDelete, (<-client.Watch(ctx, key, etcd.WithRev(newest))).Events[0].Type)
}

func TestWatch(t *testing.T) {
	ctx, client, key := connect(t)
	watch := client.Watch(ctx, key, etcd.WithPrevKV(), etcd.WithRev(must(client.Put(ctx, key, "a")).Header.Revision))
	require.True(t, (<-watch).Events[0].IsCreate())
	deleted := must(client.Delete(ctx, key)).Header.Revision
	event := (<-watch).Events[0]
	require.Equal(t, []any{etcd.EventTypeDelete, deleted, "a"}, []any{event.Type, event.Kv.ModRevision, string(event.PrevKv.Value)})
	require.NoError(t, client.RequestProgress(ctx))
	progress := <-watch
	require.True(t, progress.IsProgressNotify())
	require.Equal(t, deleted, progress.Header.Revision)
}

func TestLeaseExpires(t *testing.T) {
	ctx, client, key := connect(t)
	lease := must(client.Grant(ctx, 2)).ID
	put := must(client.Put(ctx, key, "a", etcd.WithLease(lease))).Header.Revision
	require.EqualValues(t, 2, must(client.KeepAliveOnce(ctx, lease)).TTL)
	require.Equal(t, [][]byte{[]byte(key)}, must(client.TimeToLive(ctx, lease, etcd.WithAttachedKeys())).Keys)
	require.Equal(t, etcd.EventTypeDelete, (<-client.Watch(ctx, key, etcd.WithRev(put+1))).Events[0].Type)
	_, err := client.Revoke(ctx, lease)
	require.ErrorIs(t, err, rpctypes.ErrLeaseNotFound)
}

func TestSyncFindsAllMembers(t *testing.T) {
	ctx, client, _ := connect(t)
	client.SetEndpoints(urls[0])
	require.NoError(t, client.Sync(ctx))
	require.ElementsMatch(t, urls, client.Endpoints())
}

func TestMutex(t *testing.T) {
	ctx, client, key := connect(t)
	holder := session(t, client)
	first, second := concurrency.NewMutex(holder, key), concurrency.NewMutex(session(t, client), key)
	require.NoError(t, first.Lock(ctx))
	require.ErrorIs(t, second.TryLock(ctx), concurrency.ErrLocked)
	queue := client.Watch(ctx, key, etcd.WithPrefix(), etcd.WithRev(must(client.Get(ctx, key)).Header.Revision+1))
	locked := make(chan error, 1)
	go func() { locked <- second.Lock(ctx) }()
	require.True(t, (<-queue).Events[0].IsCreate())
	require.Empty(t, locked)
	require.NoError(t, holder.Close())
	require.NoError(t, <-locked)
	require.False(t, must(client.Txn(ctx).If(first.IsOwner()).Commit()).Succeeded)
	require.True(t, must(client.Txn(ctx).If(second.IsOwner()).Commit()).Succeeded)
}

func TestElection(t *testing.T) {
	ctx, client, key := connect(t)
	first, second := concurrency.NewElection(session(t, client), key), concurrency.NewElection(session(t, client), key)
	require.NoError(t, first.Campaign(ctx, "a"))
	leaders := first.Observe(ctx)
	require.Equal(t, "a", string((<-leaders).Kvs[0].Value))
	elected := make(chan error, 1)
	go func() { elected <- second.Campaign(ctx, "b") }()
	require.NoError(t, first.Proclaim(ctx, "still a"))
	require.Equal(t, "still a", string((<-leaders).Kvs[0].Value))
	require.NoError(t, first.Resign(ctx))
	require.NoError(t, <-elected)
	require.Equal(t, "b", string((<-leaders).Kvs[0].Value))
}

func TestLockServiceAndMutexExcludeEachOther(t *testing.T) {
	ctx, client, key := connect(t)
	locks := v3lockpb.NewLockClient(client.ActiveConnection())
	var holders atomic.Int32
	increment := func() {
		assert.EqualValues(t, 1, holders.Add(1))
		must(client.Put(ctx, key, values(must(client.Get(ctx, key)))+"x"))
		holders.Add(-1)
	}
	var contenders sync.WaitGroup
	for range 2 {
		mutex, lease := concurrency.NewMutex(session(t, client), key), int64(session(t, client).Lease())
		contenders.Go(func() {
			for range 5 {
				assert.NoError(t, mutex.Lock(ctx))
				increment()
				assert.NoError(t, mutex.Unlock(ctx))
			}
		})
		contenders.Go(func() {
			for range 5 {
				held := must(locks.Lock(ctx, &v3lockpb.LockRequest{Name: []byte(key), Lease: lease}))
				increment()
				must(locks.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.Key}))
			}
		})
	}
	contenders.Wait()
	require.Equal(t, strings.Repeat("x", 20), values(must(client.Get(ctx, key))))
}

func TestElectionServiceSharesItsLeaderWithThePackage(t *testing.T) {
	ctx, client, key := connect(t)
	service, election := v3electionpb.NewElectionClient(client.ActiveConnection()), concurrency.NewElection(session(t, client), key)
	first := must(service.Campaign(ctx, &v3electionpb.CampaignRequest{Name: []byte(key), Value: []byte("a")}))
	require.Equal(t, "a", values(must(election.Leader(ctx))))
	leaders := must(service.Observe(ctx, &v3electionpb.LeaderRequest{Name: []byte(key)}))
	require.Equal(t, "a", string(must(leaders.Recv()).Kv.Value))
	queue := client.Watch(ctx, key, etcd.WithPrefix(), etcd.WithRev(first.Leader.Rev+1))
	elected := make(chan error, 1)
	go func() { elected <- election.Campaign(ctx, "b") }()
	require.True(t, (<-queue).Events[0].IsCreate())
	require.Empty(t, elected)
	must(service.Resign(ctx, &v3electionpb.ResignRequest{Leader: first.Leader}))
	require.NoError(t, <-elected)
	require.Equal(t, election.Key(), string(must(leaders.Recv()).Kv.Key))
}

func TestSTMLosesNoUpdate(t *testing.T) {
	ctx, client, key := connect(t)
	var writers sync.WaitGroup
	for range 10 {
		writers.Go(func() {
			_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
				stm.Put(key, stm.Get(key)+"x")
				return nil
			}, concurrency.WithAbortContext(ctx))
			assert.NoError(t, err)
		})
	}
	writers.Wait()
	require.Equal(t, strings.Repeat("x", 10), values(must(client.Get(ctx, key))))
}

func connect(t *testing.T) (ctx context.Context, client *etcd.Client, key string) {
	require.NotEmpty(t, urls[0], "run this by tests/run etcd-suites")
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	t.Cleanup(cancel)
	client = must(etcd.New(etcd.Config{Endpoints: urls}))
	t.Cleanup(func() { _ = client.Close() })
	return ctx, client, t.Name()
}

func session(t *testing.T, client *etcd.Client) *concurrency.Session {
	session := must(concurrency.NewSession(client))
	t.Cleanup(func() { _ = session.Close() })
	return session
}

func values(response *etcd.GetResponse) string {
	var all []string
	for _, kv := range response.Kvs {
		all = append(all, string(kv.Value))
	}
	return strings.Join(all, " ")
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
