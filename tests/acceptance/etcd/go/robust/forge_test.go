package robust

import (
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.uber.org/zap"
)

// Each changes one detail of a sound history.
var forgeries = []struct {
	name string
	// Returns nil if the history has no place for it.
	forge func([]report.ClientReport) (undo func())
	// What the validators have to report, so that neither a timeout nor another rule counts as a rejection.
	complaint string
}{
	{"a dropped event", dropEvent, "broke Reliable"},
	{"progress ahead of an event", promiseTooMuch, "broke Bookmarkable"},
	{"a wrong value in a read", changeRead(false), "linearization: Failure: illegal"},
	{"a wrong value at an old revision", changeRead(true), "serializable"},
}

func rejectForgeries(t *testing.T, h history) {
	for _, forgery := range forgeries {
		undo := forgery.forge(h.Reports)
		require.NotNil(t, undo, "the history has no place for %s", forgery.name)
		verdict := h.judge(zap.NewNop())
		undo()
		require.ErrorContains(t, verdict, forgery.complaint, forgery.name)
		fmt.Printf("the same with %s: rejected\n", forgery.name)
	}
}

func dropEvent(reports []report.ClientReport) func() {
	for response, later := range watchResponses(reports) {
		if len(response.Events) > 0 && len(later) >= 2 && len(later[0].Events) > 0 && len(later[1].Events) > 0 {
			return replace(&later[0].Events, later[0].Events[1:])
		}
	}
	return nil
}

func promiseTooMuch(reports []report.ClientReport) func() {
	for response, later := range watchResponses(reports) {
		if response.IsProgressNotify && len(later) > 0 && len(later[0].Events) > 0 {
			return replace(&response.Revision, later[0].Events[0].Revision)
		}
	}
	return nil
}

// changeRead takes the earliest read that fits: to prove that no order exists, linearization tries all orders of the calls before it.
func changeRead(atOldRevision bool) func([]report.ClientReport) func() {
	return func(reports []report.ClientReport) func() {
		var value *model.ValueOrHash
		earliest := int64(math.MaxInt64)
		for _, client := range reports {
			for _, call := range client.KeyValue {
				request, response := call.Input.(model.EtcdRequest), call.Output.(model.MaybeEtcdResponse)
				if response.Range == nil || len(response.Range.KVs) == 0 || call.Call > earliest {
					continue
				}
				if isOld := request.Range.Revision != 0 && request.Range.Revision < response.Revision; isOld == atOldRevision {
					value, earliest = &response.Range.KVs[0].Value, call.Call
				}
			}
		}
		if value == nil {
			return nil
		}
		return replace(value, model.ToValueOrHash("forged"))
	}
}

func replace[T any](place *T, value T) (undo func()) {
	old := *place
	*place = value
	return func() { *place = old }
}
