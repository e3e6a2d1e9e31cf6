// Package robust records what etcd's clients see while nodes fail, and has etcd's robustness validators judge it.
//
// In reading order: this file, record (the clients), cluster (nodes and faults), persisted (the order of the writes), forge (the
// proof that the validators can say no). Nothing here knows Balsa, so a
// doubtful verdict can be tried on etcd itself.
package robust

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
)

var (
	program   = flag.String("etcd", "", "the program that starts a node with etcd's flags")
	folder    = flag.String("folder", "", "where data, logs and the history of a failed run stay")
	seed      = flag.Uint64("seed", 0, "chooses the faults and their lengths; requests and timing differ in every run")
	histories = flag.Int("histories", 2, "how many to record, each on a new cluster")
)

// Few, because each write with an unknown outcome multiplies the work of linearization.
const faultsPerHistory = 3

// A load is one of etcd's mixes of requests.
type load struct {
	traffic.Traffic
	name string
	// What its keys begin with.
	prefix string
}

var loads = []load{
	{traffic.EtcdPutDeleteLease, "leases", "key"},
	{traffic.Kubernetes, "kubernetes", "/registry/"},
	{traffic.EtcdPut, "puts", "key"},
	{traffic.KubernetesCreateDelete, "kubernetes-deletes", "/registry/"},
}

// A history is all that the validators need.
type history struct {
	Config    validate.Config
	Reports   []report.ClientReport
	Persisted []model.EtcdRequest
}

func TestHistories(t *testing.T) {
	require.True(t, *program != "" && *folder != "", "run this by tests/run etcd-robust")
	random := rand.New(rand.NewPCG(*seed, 0))
	// Every fault comes once before any comes again.
	var plan []fault
	for len(plan) < *histories*faultsPerHistory {
		for _, i := range random.Perm(len(faults)) {
			plan = append(plan, faults[i])
		}
	}
	var total figures
	for number := range *histories {
		load := loads[number%len(loads)]
		name := fmt.Sprintf("%d-%s", number+1, load.name)
		dir := filepath.Join(*folder, name)
		chosen := plan[number*faultsPerHistory:][:faultsPerHistory]
		passed := t.Run(name, func(t *testing.T) {
			nodes := startCluster(t, dir)
			h := history{Config: validate.Config{ExpectRevisionUnique: load.ExpectUniqueRevision()}}
			h.Reports = record(t, nodes, load, chosen, random)
			nodes.stop()
			defer h.saveIfFailed(t, dir)

			var counted figures
			counted.add(h.Reports)
			total.add(h.Reports)
			fmt.Printf("%s %q: %v\n", name, chosen, counted)
			require.NotZero(t, counted.progress, "no watch was told its progress")

			var err error
			h.Persisted, err = persisted(h.Reports)
			require.NoError(t, err)
			require.NoError(t, h.judge(zaptest.NewLogger(t)))
			if number == 0 {
				rejectForgeries(t, h)
			}
		})
		if !passed {
			return
		}
		require.NoError(t, os.RemoveAll(dir))
	}
	fmt.Printf("total: %d histories, %d faults, %v; %d forgeries rejected\n", *histories, *histories*faultsPerHistory, total, len(forgeries))
}

// judge returns the first violation. It also fails if linearization does not finish in time.
func (h *history) judge(log *zap.Logger) error {
	return validate.ValidateAndReturnVisualize(log, h.Config, h.Reports, h.Persisted, 3*time.Minute).Error()
}

func (h *history) saveIfFailed(t *testing.T, dir string) {
	if t.Failed() {
		text, err := json.Marshal(h)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "history.json"), text, 0o644))
	}
}

type figures struct{ answered, readsAtRevision, failedWrites, watches, events, progress int }

func (f *figures) add(reports []report.ClientReport) {
	for _, client := range reports {
		for _, call := range client.KeyValue {
			request, response := call.Input.(model.EtcdRequest), call.Output.(model.MaybeEtcdResponse)
			if response.Error == "" {
				f.answered++
				if request.Type == model.Range && request.Range.Revision != 0 {
					f.readsAtRevision++
				}
			} else if !request.IsRead() {
				f.failedWrites++
			}
		}
		f.watches += len(client.Watch)
		f.events += client.WatchEventCount()
	}
	for response := range watchResponses(reports) {
		if response.IsProgressNotify {
			f.progress++
		}
	}
}

func (f figures) String() string {
	return fmt.Sprintf("%d calls answered (%d reads at a revision), %d writes failed, %d watches with %d events and %d progress notifications",
		f.answered, f.readsAtRevision, f.failedWrites, f.watches, f.events, f.progress)
}
