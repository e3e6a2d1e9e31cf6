package robust

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	retryingWriters = 8
	leaderKills     = 6
)

func withKey(ctx context.Context, key string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "idempotency-key", key)
}

// TestRetriesWithAKeyAreAppliedOnce counts puts, transactions and deletes while leaders die.
func TestRetriesWithAKeyAreAppliedOnce(t *testing.T) {
	if os.Getenv("REAL_ETCD") != "" {
		t.Skip("etcd has no idempotency keys")
	}
	nodes := startCluster(t, filepath.Join(*folder, "retries"))
	db, err := clientv3.New(clientv3.Config{Endpoints: nodes.urls(), Logger: zap.NewNop()})
	require.NoError(t, err)
	defer db.Close()

	var rounds, retries atomic.Int64
	var isDone atomic.Bool
	retry := func(key string, op clientv3.Op) (response clientv3.OpResponse, err error) {
		for deadline := time.Now().Add(patience); time.Now().Before(deadline); retries.Add(1) {
			ctx, cancel := context.WithTimeout(withKey(t.Context(), key), 2*time.Second)
			response, err = db.Do(ctx, op)
			cancel()
			if err == nil {
				break
			}
		}
		return response, err
	}

	var writers errgroup.Group
	for writer := range retryingWriters {
		writers.Go(func() error {
			for round := 0; !isDone.Load(); round++ {
				id := fmt.Sprint(writer, "-", round)
				create := clientv3.OpTxn(
					[]clientv3.Cmp{clientv3.Compare(clientv3.Version(id), "=", 0)}, []clientv3.Op{clientv3.OpPut(id, "")}, nil)

				if _, err := retry("put-"+id, clientv3.OpPut("counter", "")); err != nil {
					return err
				}
				if created, err := retry("txn-"+id, create); err != nil || !created.Txn().Succeeded {
					return fmt.Errorf("the transaction %s ran twice, or failed with %v", id, err)
				}
				if deleted, err := retry("delete-"+id, clientv3.OpDelete(id)); err != nil || deleted.Del().Deleted != 1 {
					return fmt.Errorf("the delete %s ran twice, or failed with %v", id, err)
				}
				rounds.Add(1)
			}
			return nil
		})
	}

	progress := func() {
		before := rounds.Load()
		nodes.await(t, "writes", func() bool { return rounds.Load() > before+10*retryingWriters })
	}
	for range leaderKills {
		progress()
		faults[0].inject(t, nodes, progress)
	}
	isDone.Store(true)
	require.NoError(t, writers.Wait())

	counter, err := db.Get(t.Context(), "counter")
	require.NoError(t, err)
	require.Equal(t, rounds.Load(), counter.Kvs[0].Version)
	require.Positive(t, retries.Load())
	fmt.Printf("%d writes with %d retries were applied once, through %d leader kills\n", 3*rounds.Load(), retries.Load(), leaderKills)

	// A reused context fails its second write, but serves reads and other calls.
	reused := withKey(t.Context(), "reused")
	_, err = db.Put(reused, "a", "1")
	require.NoError(t, err)
	for _, ctx := range []context.Context{reused, withKey(reused, "appended"), withKey(t.Context(), "")} {
		_, err = db.Put(ctx, "a", "2")
		require.Equal(t, codes.InvalidArgument, status.Code(err), err)
	}
	_, err = db.Grant(reused, 10)
	require.NoError(t, err)
	read, err := db.Get(reused, "a")
	require.NoError(t, err)
	require.Equal(t, "1", string(read.Kvs[0].Value))
}
