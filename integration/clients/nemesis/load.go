// The clients: calls at a fixed rate, watchers, and holders of leases.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// With fewer keys, an outage would leave too many concurrent calls on one for Porcupine.
	keys = 8
	// Shorter than most faults, so that leases expire during them.
	leaseSeconds = 3
	// So many calls in a row reach each member of the largest cluster twice.
	streak = 14
	// Go's client repeats even a write after this error.
	refusal = "there is no connection available"
	// Only watchers with this metadata leave a member that cannot serve.
	failoverHeader = "etcdd-failover"
)

var lastName atomic.Int64

type load struct {
	client  *clientv3.Client
	history *history
	// The last revision that each watcher has received.
	positions []atomic.Int64
	stopping  atomic.Bool
	callers   sync.WaitGroup
}

// The key under which a context carries its call.
type callKey struct{}

func beginLoad(urls []string, former session, revision int64) (session, error) {
	// gRPC's pause between connection attempts would grow to two minutes.
	reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 20 * time.Second}
	reconnect.Backoff.MaxDelay = time.Second
	config := clientv3.Config{
		Endpoints: urls, TLS: tlsOf("client"), Logger: zap.NewNop(), DialTimeout: *timeout,
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(reconnect), grpc.WithChainUnaryInterceptor(countAttempt)},
	}
	if *password != "" {
		config.Username, config.Password = "root", *password
	}
	l := &load{positions: make([]atomic.Int64, *watchers)}
	var first *clientv3.GetResponse
	err := eventually("the first read", func(ctx context.Context) (err error) {
		if l.client == nil {
			if l.client, err = clientv3.New(config); err != nil {
				return err
			}
		}
		first, err = l.client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision))
		return err
	})
	if err != nil {
		return nil, err
	}
	found := stateOf(first.Kvs)
	if revision == 0 {
		revision = first.Header.Revision
	} else if saved := former.(*load).history.at(revision); !maps.Equal(found, saved) {
		return nil, fmt.Errorf("violation: revision %d is restored as %v, but was %v", revision, found, saved)
	}
	l.history = newHistory(revision, found)
	for number := range l.positions {
		l.positions[number].Store(revision)
		go l.watch(number)
	}
	for range *leaseHolders {
		l.callers.Go(func() {
			for !l.stopping.Load() {
				l.holdLease()
			}
		})
	}
	l.callers.Go(l.sendCalls)
	return l, nil
}

// countAttempt runs inside the library's loop of retries.
func countAttempt(ctx context.Context, method string, request, reply any, connection *grpc.ClientConn,
	invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	err := invoke(ctx, method, request, reply, connection, options...)
	if c, found := ctx.Value(callKey{}).(*call); found {
		c.attempts++
		if status.Convert(err).Message() == refusal {
			c.refusals++
		}
	}
	return err
}

func (l *load) sendCalls() {
	random := rand.New(rand.NewPCG(*seed, 0))
	kinds := []string{"put", "put", "put", "swap", "delete", "get", "get", "get", "list", "serializable"}
	var unanswered atomic.Int64
	for ticks := time.Tick(time.Second / time.Duration(*callRate)); !l.stopping.Load(); <-ticks {
		if unanswered.Load() >= *backlog {
			continue
		}
		unanswered.Add(1)
		c := &call{kind: kinds[random.IntN(len(kinds))], key: fmt.Sprint("key/", random.IntN(keys))}
		l.callers.Go(func() {
			defer unanswered.Add(-1)
			// A read directly after an answer finds a member that lags.
			if l.send(c) && c.kind == "swap" {
				l.send(&call{kind: "get", key: c.key})
			}
		})
	}
}

// send makes a call and records it. It returns whether the call has succeeded.
func (l *load) send(c *call) bool {
	c.value = fmt.Sprint("v", lastName.Add(1))
	l.history.begin(c)
	c.err = once(func(ctx context.Context) error { return l.request(context.WithValue(ctx, callKey{}, c), c) })
	l.history.end(c)
	writeRow(c.kind, c.began, c.err, c)
	return c.err == nil
}

func (l *load) request(ctx context.Context, c *call) error {
	get, put := clientv3.OpGet(c.key), clientv3.OpPut(c.key, c.value, clientv3.WithPrevKV(), clientv3.WithLease(c.lease))
	isExpected := []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(c.key), "=", c.expected)}
	response, err := l.client.Do(ctx, map[string]clientv3.Op{
		"put":  put,
		"swap": clientv3.OpTxn(isExpected, []clientv3.Op{get, put}, []clientv3.Op{get}),
		// The put shows which call has deleted the key.
		"delete":       clientv3.OpTxn(nil, []clientv3.Op{get, clientv3.OpDelete(c.key), clientv3.OpPut("deleter", c.value)}, nil),
		"get":          get,
		"list":         clientv3.OpGet("", clientv3.WithPrefix()),
		"serializable": clientv3.OpGet("", clientv3.WithPrefix(), clientv3.WithSerializable()),
	}[c.kind])
	if r := response.Put(); r != nil {
		c.revision, c.wrote, c.found = r.Header.Revision, true, state{c.key: recordOf(r.PrevKv)}
	} else if r := response.Txn(); r != nil {
		c.revision, c.wrote, c.found = r.Header.Revision, r.Succeeded, stateOf(r.Responses[0].GetResponseRange().Kvs)
	} else if r := response.Get(); r != nil {
		c.revision, c.found = r.Header.Revision, stateOf(r.Kvs)
	}
	return err
}

// holdLease attaches a key to a new lease, renews the lease a few times, and lets it expire.
func (l *load) holdLease() {
	put := &call{kind: "put", key: fmt.Sprint("lease/", lastName.Add(1))}
	renew := func(ctx context.Context) error {
		sent := time.Now()
		if put.lease == clientv3.NoLease {
			granted, err := l.client.Grant(ctx, leaseSeconds)
			if err == nil {
				put.lease = granted.ID
				l.history.promise(put.key, sent, granted.TTL)
				l.send(put)
			}
			return err
		}
		renewed, err := l.client.KeepAliveOnce(ctx, put.lease)
		if err == nil {
			l.history.promise(put.key, sent, renewed.TTL)
		}
		return err
	}
	for left := 2 + rand.IntN(8); left > 0 && !l.stopping.Load(); left-- {
		began := time.Now()
		err := once(renew)
		writeRow("lease", began, err, fmt.Sprintf("%s %x", put.key, put.lease))
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return
		}
		time.Sleep(leaseSeconds * time.Second / 4)
	}
}

// watch receives all changes, and watches again after an error.
func (l *load) watch(number int) {
	name, position := fmt.Sprint("watch", number), &l.positions[number]
	for ; l.client.Ctx().Err() == nil; time.Sleep(100 * time.Millisecond) {
		// The library shares a stream between watchers with equal metadata.
		ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(l.client.Ctx(), "watcher", name, failoverHeader, "1"))
		if number%2 == 1 {
			ctx = clientv3.WithRequireLeader(ctx)
		}
		for response := range l.client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithPrevKV(),
			clientv3.WithProgressNotify(), clientv3.WithRev(position.Load()+1)) {
			if err := response.Err(); err != nil {
				writeRow(name, time.Now(), err, position.Load())
			}
			position.Store(l.history.receive(name, position.Load(), &response))
		}
		cancel()
	}
}

func (l *load) setEndpoints(urls []string) error {
	l.client.SetEndpoints(urls...)
	return nil
}

func (l *load) probeWrite(ctx context.Context, member pb.KVClient) error {
	_, err := member.Put(ctx, &pb.PutRequest{Key: []byte("probe")})
	return err
}

func (l *load) acknowledged() int64 { return l.history.acknowledged(time.Time{}) }

func (l *load) firstViolation() error { return l.history.firstViolation() }

func (l *load) compact() error {
	return once(func(ctx context.Context) error {
		_, err := l.client.Compact(ctx, l.history.beginCompaction())
		if errors.Is(err, rpctypes.ErrCompacted) {
			return nil
		}
		return err
	})
}

func (l *load) waitForProgress() error {
	since := time.Now()
	return eventually("progress", func(context.Context) error {
		if l.history.acknowledged(since) == 0 {
			return errors.New("no write is acknowledged")
		}
		return nil
	})
}

func (l *load) waitUntilServed() error {
	since := time.Now()
	err := eventually("calls without errors", func(context.Context) error { return l.history.findStreak(since) })
	if err != nil {
		return err
	}
	return l.waitForWatchers(l.acknowledged())
}

func (l *load) waitForWatchers(revision int64) error {
	return eventually("current watchers", func(context.Context) error {
		for number := range l.positions {
			if position := l.positions[number].Load(); position < revision {
				return fmt.Errorf("watcher %d is at revision %d of %d", number, position, revision)
			}
		}
		return nil
	})
}

// finish stops the clients and makes all checks. It returns the number of calls.
func (l *load) finish(members []string) (int, error) {
	defer l.client.Close()
	l.stopping.Store(true)
	l.callers.Wait()
	last := &call{kind: "put", key: "last"}
	err := eventually("the expiry of all leases", func(ctx context.Context) error {
		leased, err := l.client.Get(ctx, "lease/", clientv3.WithPrefix())
		if err != nil || leased.Count > 0 {
			return fmt.Errorf("%v, %v", leased, err)
		}
		// A compacted revision has no hash, so this write makes a new one.
		return l.request(ctx, last)
	})
	if err == nil {
		err = l.waitForWatchers(last.revision)
	}
	if err == nil {
		err = l.history.check()
	}
	if err == nil {
		err = compareMembers(members, last.revision, l.history.at(last.revision))
	}
	return len(l.history.calls), err
}

func (l *load) fillLog() error { return writeEmptyEntries(l.client) }

// writeEmptyEntries writes 7,000 log entries that change nothing.
func writeEmptyEntries(client *clientv3.Client) error {
	problems := make([]error, 100)
	var running sync.WaitGroup
	for writer := range problems {
		running.Go(func() {
			for entry := 0; entry < 70 && problems[writer] == nil; entry++ {
				problems[writer] = eventually("a deletion", func(ctx context.Context) error {
					_, err := client.Delete(ctx, "missing")
					return err
				})
			}
		})
	}
	running.Wait()
	return cmp.Or(problems...)
}
