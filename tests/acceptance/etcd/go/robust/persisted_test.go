package robust

import (
	"fmt"
	"iter"
	"maps"
	"slices"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// persisted finds for each revision the request that made it. The validators replay these, and etcd's own tests read them from its log.
//
// It is a request that was answered with this revision, or else one that failed, and that changes the model as the watches saw it. So
// the watches do not vouch for themselves: a revision that all of them lose or invent has no such request, which is a violation.
func persisted(reports []report.ClientReport) (requests []model.EtcdRequest, err error) {
	events := map[int64][]model.Event{}
	var last int64
	for response := range watchResponses(reports) {
		for _, event := range response.Events {
			if !slices.Contains(events[event.Revision], event.Event) {
				events[event.Revision] = append(events[event.Revision], event.Event)
			}
			last = max(last, event.Revision)
		}
	}
	// The model's state needs to know all keys in advance.
	var all []model.EtcdRequest
	for _, client := range reports {
		for _, call := range client.KeyValue {
			all = append(all, call.Input.(model.EtcdRequest))
		}
	}
	state, err := model.NewReplay(all).StateForRevision(1)
	if err != nil {
		return nil, err
	}
	apply := func(request model.EtcdRequest) {
		state, _ = state.Step(request)
		requests = append(requests, request)
	}
	answered := map[int64][]model.EtcdRequest{}
	var failed []model.EtcdRequest
	for _, client := range reports {
		for _, call := range client.KeyValue {
			request, response := call.Input.(model.EtcdRequest), call.Output.(model.MaybeEtcdResponse)
			switch {
			case request.IsRead():
			case response.Error != "":
				failed = append(failed, request)
			case request.Type == model.LeaseGrant:
				apply(request) // it has no revision; when a lease exists is for linearization to judge
			default:
				answered[response.Revision] = append(answered[response.Revision], request)
			}
		}
	}
	for revision := int64(2); revision <= last; revision++ {
		candidates := slices.Concat(answered[revision], failed)
		found := slices.IndexFunc(candidates, func(request model.EtcdRequest) bool { return causes(state, request, events[revision]) })
		if found < 0 {
			return nil, fmt.Errorf("no request explains the events of revision %d: %v", revision, events[revision])
		}
		apply(candidates[found])
		if revoke := candidates[found].LeaseRevoke; revoke != nil {
			// A delete of its only key looks the same, so the lease may still be in use.
			apply(model.EtcdRequest{Type: model.LeaseGrant, LeaseGrant: &model.LeaseGrantRequest{LeaseID: revoke.LeaseID}})
		}
	}
	// No watch shows whether a failed compaction took effect, and the validators assume that it did not unless it is listed.
	for _, request := range failed {
		if request.Type == model.Compact {
			requests = append(requests, request)
		}
	}
	return requests, nil
}

// causes tells whether the request makes a new revision with the changes of these events.
func causes(before model.EtcdState, request model.EtcdRequest, events []model.Event) bool {
	after, _ := before.Step(request)
	seen := values(before)
	for _, event := range events {
		if event.Type == model.DeleteOperation {
			delete(seen, event.Key)
		} else {
			seen[event.Key] = model.ValueRevision{Value: event.Value, ModRevision: after.Revision, Version: seen[event.Key].Version + 1}
		}
	}
	return after.Revision > before.Revision && maps.Equal(seen, values(after))
}

func values(state model.EtcdState) map[string]model.ValueRevision {
	all := map[string]model.ValueRevision{}
	for i, value := range state.KeyValues {
		if value != nil {
			all[state.Keys[i]] = *value
		}
	}
	return all
}

// watchResponses yields each response to a watch, with the later ones to the same watch.
func watchResponses(reports []report.ClientReport) iter.Seq2[*model.WatchResponse, []model.WatchResponse] {
	return func(yield func(*model.WatchResponse, []model.WatchResponse) bool) {
		for _, client := range reports {
			for _, watch := range client.Watch {
				for i := range watch.Responses {
					if !yield(&watch.Responses[i], watch.Responses[i+1:]) {
						return
					}
				}
			}
		}
	}
}
