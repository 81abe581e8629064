// Applications with default client settings, whose failures are compared between etcd and etcdd.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const (
	// Round robin decides which member serves a stream, so each kind of stream has several clients.
	streamCopies = 4
	callInterval = 500 * time.Millisecond
	// Longer than a run, so that only the wait for the lock can fail.
	lockTTL = 600
)

// An application has its own client, and reports each outcome to its cell of the table.
type application struct {
	*comparison
	client *clientv3.Client
	ctx    context.Context
	cell   string
	key    string
}

// A workload starts its work. The function that it returns ends the work after the fault.
type workload struct {
	name   string
	copies int
	start  func(application) func()
}

type tally struct {
	Failed int    `json:"failed"`
	Total  int    `json:"total"`
	Error  string `json:"error"`
}

type comparison struct {
	urls    []string
	admin   *clientv3.Client
	started chan struct{}
	ends    []func()
	lock    sync.Mutex
	cells   map[string]tally
}

var workloads = []workload{
	{"puts", 1, func(a application) func() { return a.repeat(a.put) }},
	{"streamed ranges", 1, func(a application) func() { return a.repeat(a.streamRange) }},
	{"quiet watch", streamCopies, application.watchQuietKey},
	{"lock waiter", streamCopies, application.waitForLock},
	{"session, TTL 2", streamCopies, func(a application) func() { return a.holdSession(2) }},
	{"session, TTL 10", streamCopies, func(a application) func() { return a.holdSession(10) }},
}

// beginComparison starts every workload with every kind of client, and then compacts the history.
// All clients have the first URL.
func beginComparison(urls []string) *comparison {
	c := &comparison{urls: urls, admin: connect(urls, "certificate"), started: make(chan struct{}), cells: map[string]tally{}}
	logins := []string{"no login"}
	if *password != "" {
		logins = []string{"password", "certificate"}
	}
	contexts := map[string]context.Context{"": context.Background(), ", requires leader": clientv3.WithRequireLeader(context.Background())}
	for _, work := range workloads {
		for count := 1; count <= len(urls); count++ {
			for _, login := range logins {
				for requirement, ctx := range contexts {
					cell := fmt.Sprintf("%s: %d of %d endpoints, %s%s", work.name, count, len(urls), login, requirement)
					for range work.copies {
						key := fmt.Sprint("application/", lastName.Add(1))
						c.ends = append(c.ends, work.start(application{c, connect(urls[:count], login), ctx, cell, key}))
					}
				}
			}
		}
	}
	c.compact()
	close(c.started)
	return c
}

// compact leaves quiet watchers behind the oldest revision.
func (c *comparison) compact() {
	var revision int64
	for range 3 {
		// etcd can take 100 ms to catch a new watcher up.
		time.Sleep(callInterval)
		revision = must(c.admin.Put(context.Background(), "other", "")).Header.Revision
	}
	must(c.admin.Compact(context.Background(), revision))
}

// finish ends all applications, and returns the table as JSON.
func (c *comparison) finish() (string, error) {
	c.admin = connect(c.urls, "certificate")
	var ending sync.WaitGroup
	for _, end := range c.ends {
		ending.Go(end)
	}
	ending.Wait()
	table, err := json.Marshal(c.cells)
	return string(table), err
}

func connect(urls []string, login string) *clientv3.Client {
	config := clientv3.Config{Endpoints: urls, TLS: tlsOf("root"), Logger: zap.NewNop()}
	if login == "password" {
		config.TLS, config.Username, config.Password = tlsOf("client"), "root", *password
	}
	client := must(clientv3.New(config))
	// Otherwise the first stream would go to the member that connects first.
	for reached := map[uint64]bool{}; len(reached) < len(urls) || rand.IntN(2*len(urls)) > 0; {
		reached[must(client.Get(context.Background(), "other", clientv3.WithSerializable())).Header.MemberId] = true
	}
	return client
}

func (a application) report(began time.Time, err error) {
	a.lock.Lock()
	defer a.lock.Unlock()
	cell := a.cells[a.cell]
	cell.Total++
	if err != nil {
		cell.Failed++
		cell.Error = err.Error()
	}
	a.cells[a.cell] = cell
	writeRow("application", began, err, a.cell)
}

// repeat makes a call at a fixed rate, without waiting for earlier ones.
func (a application) repeat(call func(context.Context) error) func() {
	var calls sync.WaitGroup
	running, stop := context.WithCancel(context.Background())
	calls.Go(func() {
		<-a.started
		time.Sleep(rand.N(callInterval))
		for ticks := time.Tick(callInterval); running.Err() == nil; <-ticks {
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(a.ctx, *timeout)
				defer cancel()
				a.report(time.Now(), call(ctx))
			})
		}
	})
	return func() {
		stop()
		calls.Wait()
	}
}

func (a application) put(ctx context.Context) error {
	_, err := a.client.Put(ctx, a.key, fmt.Sprint(lastName.Add(1)))
	return err
}

func (a application) streamRange(ctx context.Context) error {
	request := &pb.RangeRequest{Key: []byte(a.key)}
	stream, err := clientv3.RetryKVClient(a.client).RangeStream(ctx, request, grpc.WaitForReady(true))
	for err == nil {
		_, err = stream.Recv()
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func (a application) watchQuietKey() func() {
	responses := a.client.Watch(a.ctx, a.key, clientv3.WithCreatedNotify())
	<-responses
	return a.awaitChange(clientv3.OpPut(a.key, ""), func() error {
		response := <-responses
		if response.Err() == nil && len(response.Events) == 0 {
			return errors.New("the channel is closed, or the response is empty")
		}
		return response.Err()
	})
}

func (a application) waitForLock() func() {
	holder := a.key + "/holder"
	must(a.admin.Put(a.ctx, holder, ""))
	session := must(concurrency.NewSession(a.client, concurrency.WithTTL(lockTTL)))
	return a.awaitChange(clientv3.OpDelete(holder), func() error { return concurrency.NewMutex(session, a.key).Lock(a.ctx) })
}

// awaitChange starts a wait that the change must end. The change is made after the fault.
func (a application) awaitChange(change clientv3.Op, wait func() error) func() {
	began, outcome := time.Now(), make(chan error, 1)
	go func() { outcome <- wait() }()
	return func() {
		must(0, eventually("the last change", func(ctx context.Context) error {
			_, err := a.admin.Do(ctx, change)
			return err
		}))
		select {
		case err := <-outcome:
			a.report(began, err)
		case <-time.After(patience):
			a.report(began, errors.New("the wait does not end"))
		}
	}
}

func (a application) holdSession(ttl int) func() {
	began := time.Now()
	session := must(concurrency.NewSession(a.client, concurrency.WithTTL(ttl), concurrency.WithContext(a.ctx)))
	// The report of a lost session has the time of the loss.
	var once sync.Once
	report := func(err error) { once.Do(func() { a.report(began, err) }) }
	go func() {
		<-session.Done()
		report(errors.New("the session has ended"))
	}()
	return func() {
		_, err := a.admin.KeepAliveOnce(context.Background(), session.Lease())
		report(err)
	}
}
