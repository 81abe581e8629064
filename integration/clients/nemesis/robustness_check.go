//go:build robustness

// Checks a history with the model and the watch validators of etcd's robustness tests.

package main

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// validateHistory closes the clients, checks what they have recorded, and returns the number of calls.
func validateHistory(clients *client.ClientSet) (calls int, err error) {
	reports := clients.Reports()
	for _, recorded := range reports {
		for _, call := range recorded.KeyValue {
			began, ended := clients.BaseTime().Add(time.Duration(call.Call)), clients.BaseTime().Add(time.Duration(call.Return))
			request, response := call.Input.(model.EtcdRequest), call.Output.(model.MaybeEtcdResponse)
			writeEndedRow(string(request.Type), began, ended, response.Error, response.Revision)
			calls++
		}
	}
	// If the order of the writes is unknown, the model runs alone. It can usually explain why.
	var committed []model.EtcdRequest
	writes, orderErr := orderWrites(reports)
	if orderErr == nil {
		reports, committed = settleOutcomes(reports, writes)
	}
	config := validate.Config{ExpectRevisionUnique: traffic.Kubernetes.ExpectUniqueRevision()}
	// The validators also print to standard output, which is for the responses to commands.
	log, responses := must(os.Create(filepath.Join(*folder, "robustness.log"))), os.Stdout
	os.Stdout = log
	defer func() { os.Stdout = responses }()
	logger := zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig()), log, zap.InfoLevel))
	result := validate.ValidateAndReturnVisualize(logger, config, reports, committed, patience)
	if result.Linearization.Status == validate.Failure {
		err = porcupine.VisualizePath(result.Linearization.Model, result.Linearization.Info, filepath.Join(*folder, "porcupine.html"))
	}
	if err = errors.Join(result.Error(), orderErr, err); err != nil {
		saved := must(report.NewTestReport(logger, filepath.Join(*folder, "robustness"), nil, &report.TrafficDetail{ExpectUniqueRevision: config.ExpectRevisionUnique}))
		saved.SetClientReports(reports)
		err = errors.Join(err, saved.Finalize(true, false))
		return calls, fmt.Errorf("violation: etcd's validators report %w (see robustness.log)", err)
	}
	// A validator that was skipped reports no error.
	if result.Watch.Status != validate.Success || result.Serializable.Status != validate.Success {
		return calls, errors.New("not all of etcd's validators have run")
	}
	return calls, nil
}

// orderWrites returns the writes that have changed the store, in the order of their revisions.
//
// etcd's tests read them from the members' logs, which the nemesis trims and wipes. Here, a
// response gives the revision of an acknowledged write. Only for a write with an unknown outcome
// does a watcher's event decide, and the model then checks that against all reads.
func orderWrites(reports []report.ClientReport) ([]*porcupine.Operation, error) {
	acknowledged, events := map[int64]*porcupine.Operation{}, map[int64]model.Event{}
	unknown, newest := map[model.Event][]*porcupine.Operation{}, int64(0)
	for _, recorded := range reports {
		for position := range recorded.KeyValue {
			call := &recorded.KeyValue[position]
			request, response := call.Input.(model.EtcdRequest), call.Output.(model.MaybeEtcdResponse)
			newest = max(newest, response.Revision)
			if hasUnknownOutcome(*call) {
				unknown[eventOf(request)] = append(unknown[eventOf(request)], call)
			} else if request.Type == model.Txn && !response.Txn.Failure {
				acknowledged[response.Revision] = call
			}
		}
		for _, watch := range recorded.Watch {
			for _, response := range watch.Responses {
				for _, event := range response.Events {
					events[event.Revision], newest = event.Event, max(newest, event.Revision)
				}
			}
		}
	}
	var writes []*porcupine.Operation
	modified := map[string]int64{}
	for revision := int64(2); revision <= newest; revision++ {
		write := acknowledged[revision]
		if write == nil {
			write = firstApplicable(unknown[events[revision]], modified)
		}
		if write == nil {
			return nil, fmt.Errorf("no call has written revision %d, whose event is %v", revision, events[revision])
		}
		event := eventOf(write.Input.(model.EtcdRequest))
		if modified[event.Key] = revision; event.Type == model.DeleteOperation {
			delete(modified, event.Key)
		}
		writes = append(writes, write)
	}
	return writes, nil
}

// firstApplicable returns the earliest call whose condition holds for these revisions of the keys.
// Values are unique, but many calls can try to delete the same key.
func firstApplicable(calls []*porcupine.Operation, modified map[string]int64) (first *porcupine.Operation) {
	for _, call := range calls {
		conditions := call.Input.(model.EtcdRequest).Txn.Conditions
		holds := len(conditions) == 0 || conditions[0].ExpectedRevision == modified[conditions[0].Key]
		if holds && (first == nil || call.Call < first.Call) {
			first = call
		}
	}
	return first
}

// settleOutcomes gives each write with an unknown outcome its revision, or removes it if it has
// none. etcd's tests do that only for unique writes. But a stalled disk leaves dozens of equal
// deletions open, and the model would try each combination of them.
func settleOutcomes(reports []report.ClientReport, writes []*porcupine.Operation) (settled []report.ClientReport, committed []model.EtcdRequest) {
	for position, write := range writes {
		committed = append(committed, write.Input.(model.EtcdRequest))
		if hasUnknownOutcome(*write) {
			write.Output, write.Return = model.MaybeEtcdResponse{Persisted: true, PersistedRevision: int64(position) + 2}, math.MaxInt64
		}
	}
	for _, recorded := range reports {
		recorded.KeyValue = slices.DeleteFunc(slices.Clone(recorded.KeyValue), hasUnknownOutcome)
		settled = append(settled, recorded)
	}
	return settled, committed
}

func hasUnknownOutcome(call porcupine.Operation) bool {
	return call.Input.(model.EtcdRequest).Type == model.Txn && call.Output.(model.MaybeEtcdResponse).Error != ""
}

// eventOf returns the event that a successful write causes. Each write of this traffic changes one key.
func eventOf(request model.EtcdRequest) model.Event {
	write := request.Txn.OperationsOnSuccess[0]
	if write.Type == model.DeleteOperation {
		return model.Event{Type: write.Type, Key: write.Delete.Key}
	}
	return model.Event{Type: write.Type, Key: write.Put.Key, Value: write.Put.Value}
}
