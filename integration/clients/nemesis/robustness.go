//go:build robustness

// A session with the Kubernetes-like traffic of etcd's robustness tests. Their model assumes that
// the store is empty at the start, and that every write is recorded.

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/stringutil"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

const (
	// The watchers start up to 100 revisions back, so some of them find their revision compacted.
	compactionPeriod = time.Second
	// A leader keeps at most as much log for a lagging peer as its store is large. With these keys,
	// the log of "fill" fits, and a snapshot takes seconds.
	ballastKeys, ballastBytes = 30, 100_000
)

func init() { begin = beginRobustness }

type robustness struct {
	clients *client.ClientSet
	urls    []string
	// Makes the session's own writes and compactions.
	admin      *client.RecordingClient
	hasBallast bool
	// Stops the clients that use the current endpoints, and waits for them.
	stop func()
	// Every event up to this revision has reached a watcher.
	received atomic.Int64
	// The highest revision whose compaction was requested, and its lock.
	compacted  int64
	compacting sync.Mutex
}

func beginRobustness(urls []string, former session, _ int64) (session, error) {
	if former != nil || *certificates != "" {
		return nil, errors.New("etcd's robustness tests support neither a restore nor TLS")
	}
	r := &robustness{clients: client.NewSet(identity.NewIDProvider(), time.Now()), stop: func() {}}
	r.received.Store(1)
	if err := traffic.CheckEmptyDatabaseAtStart(context.Background(), zap.NewNop(), urls, r.clients); err != nil {
		return nil, err
	}
	return r, r.setEndpoints(urls)
}

// setEndpoints replaces all clients, because etcd's recording client cannot change its endpoints.
func (r *robustness) setEndpoints(urls []string) error {
	r.stop()
	ctx, cancel := context.WithCancel(context.Background())
	finish, running := make(chan struct{}), new(sync.WaitGroup)
	r.urls, r.admin = urls, must(r.clients.NewClient(urls))
	r.stop = func() {
		close(finish)
		// Let calls end first, because a canceled write has an unknown outcome.
		time.Sleep(traffic.RequestTimeout)
		cancel()
		running.Wait()
	}
	for _, url := range urls {
		watcher := must(r.clients.NewClient([]string{url}))
		running.Go(func() { r.watchAll(ctx, watcher) })
	}
	compactor := must(r.clients.NewClient(urls))
	running.Go(func() { r.compactPeriodically(finish, compactor) })

	profile, storage := traffic.KeyValueVeryLow, traffic.NewKubernetesStorage()
	limiter := rate.NewLimiter(rate.Limit(profile.MaximalQPS), profile.BurstableQPS)
	return errors.Join(
		traffic.SimulateKeyValueTraffic(ctx, running, &profile, urls, r.clients, traffic.Kubernetes, traffic.RunTrafficLoopParam{
			QPSLimiter: limiter, IDs: r.clients.IdentityProvider(), Storage: storage, Finish: finish,
			NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
		}),
		traffic.SimulateWatchTraffic(ctx, running, &traffic.WatchDefault, urls, r.clients, traffic.Kubernetes, traffic.RunWatchLoopParam{
			Config: traffic.WatchDefault, QPSLimiter: limiter, Storage: storage, Finish: finish, Logger: zap.NewNop(),
		}))
}

// watchAll watches all keys on one member. The watch stays open while the member lags and catches up.
func (r *robustness) watchAll(ctx context.Context, watcher *client.RecordingClient) {
	defer watcher.Close()
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		for response := range watcher.Watch(ctx, "", r.received.Load()+1, true, true, true) {
			if count := len(response.Events); count > 0 {
				raise(&r.received, response.Events[count-1].Kv.ModRevision)
			}
		}
	}
}

// compactPeriodically compacts the revisions of the previous period, as Kubernetes does. Unlike
// etcd's loop, it compacts only what a watcher has received, which orderWrites relies on.
func (r *robustness) compactPeriodically(finish <-chan struct{}, compactor *client.RecordingClient) {
	defer compactor.Close()
	for {
		revision := r.received.Load()
		select {
		case <-finish:
			return
		case <-time.After(compactionPeriod):
			// The history records the result.
			_ = r.compactUpTo(compactor, revision)
		}
	}
}

// compactUpTo skips a revision that an earlier call may have compacted. The validators discard a
// compaction with an unknown outcome, so they could not explain the error.
func (r *robustness) compactUpTo(compactor *client.RecordingClient, revision int64) error {
	r.compacting.Lock()
	defer r.compacting.Unlock()
	if revision <= r.compacted {
		return nil
	}
	r.compacted = revision
	ctx, cancel := context.WithTimeout(context.Background(), traffic.RequestTimeout)
	defer cancel()
	_, err := compactor.Compact(ctx, revision)
	return err
}

// put retries a recorded write until it succeeds, and returns its revision. Each attempt has
// another value, so that the checks can tell which ones were applied.
func (r *robustness) put(key, padding string) (revision int64, err error) {
	err = eventually("a write", func(ctx context.Context) error {
		response, err := r.admin.Put(ctx, key, fmt.Sprint(r.clients.IdentityProvider().NewRequestID(), padding))
		if err == nil {
			revision = response.Header.Revision
		}
		return err
	})
	return revision, err
}

func (r *robustness) waitForProgress() error {
	_, err := r.put("progress", "")
	return err
}

func (r *robustness) waitUntilServed() error {
	revision, err := r.put("progress", "")
	if err != nil {
		return err
	}
	return eventually("a current watcher", func(context.Context) error {
		if received := r.received.Load(); received < revision {
			return fmt.Errorf("the watchers are at revision %d of %d", received, revision)
		}
		return nil
	})
}

func (r *robustness) probeWrite(ctx context.Context, member pb.KVClient) error {
	_, err := member.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("missing")})
	return err
}

func (r *robustness) acknowledged() int64 { return r.received.Load() }

func (r *robustness) compact() error { return r.compactUpTo(r.admin, r.received.Load()) }

func (r *robustness) fillLog() error {
	for key := 0; key < ballastKeys && !r.hasBallast; key++ {
		if _, err := r.put(fmt.Sprint("ballast/", key), stringutil.RandString(ballastBytes)); err != nil {
			return err
		}
	}
	r.hasBallast = true
	unrecorded := must(clientv3.New(clientv3.Config{Endpoints: r.urls, Logger: zap.NewNop()}))
	defer unrecorded.Close()
	return writeEmptyEntries(unrecorded)
}

// firstViolation finds none, because etcd's validators need the whole history.
func (r *robustness) firstViolation() error { return nil }

func (r *robustness) finish(members []string) (int, error) {
	r.stop()
	// A write with an unknown outcome can be applied until a later one is. So the last watcher has
	// to reach a write that follows all others.
	ctx, cancel := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() { r.watchAll(ctx, must(r.clients.NewClient(members))) })
	err := r.waitUntilServed()
	cancel()
	watching.Wait()
	if err != nil {
		return 0, err
	}
	var last *clientv3.GetResponse
	err = eventually("the last read", func(ctx context.Context) (err error) {
		last, err = r.admin.Range(ctx, "\x00", "\xff", 0, 0, false)
		return err
	})
	if err != nil {
		return 0, err
	}
	calls, err := validateHistory(r.clients)
	if err == nil {
		err = compareMembers(members, last.Header.Revision, stateOf(last.Kvs))
	}
	return calls, err
}

func raise(number *atomic.Int64, minimum int64) {
	for old := number.Load(); old < minimum && !number.CompareAndSwap(old, minimum); {
		old = number.Load()
	}
}
