// Tests all features of etcd's Go client for keys, transactions, watches and leases, and the
// packages that are built on it, against a running cluster.
//
// The black-box tests run this program. The variable ENDPOINTS contains the members. The program
// asks the tests for faults, as integration/src/script.rs describes. Each feature is tested before
// the leader is killed, while it is down, and after it is back.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"reflect"
	"strings"
	"time"

	"go.uber.org/zap"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const patience = 30 * time.Second

// The test repeats a run that fails with this text, because a stalled machine can be the reason.
const leaseExpired = "the renewed lease has expired"

var stdin = bufio.NewReader(os.Stdin)

func main() {
	log.SetFlags(log.Lshortfile)
	switch arguments := os.Args[1:]; {
	case len(arguments) == 0:
		tryFeatures()
	case arguments[0] == "accounts":
		tryAccounts()
	case arguments[0] == "turns" && len(arguments) == 4:
		takeTurns(arguments[1], arguments[2], arguments[3])
	default:
		log.Fatalf("unknown arguments %q", arguments)
	}
}

func tryFeatures() {
	client := connect()
	defer client.Close()

	long := startLong(client)
	tryAll(client, "before")

	// The other tests compact the history. So the long watch must have received all its events
	// before a fault, because it may have to start again after it.
	long.goOn("before the fault")
	fault("kill-leader")
	long.goOn("without the leader")
	tryAll(client, "during")

	long.goOn("before it comes back")
	fault("heal")
	long.goOn("when it is back")
	tryAll(client, "after")

	long.end()
}

func tryAll(client *clientv3.Client, phase string) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
	defer cancel()
	subject := func(name string, try func(ctx context.Context, client *clientv3.Client, prefix string)) {
		try(ctx, client, phase+"/"+name+"/")
	}
	subject("kv", tryKV)
	subject("txn", tryTxn)
	subject("watch", tryWatch)
	subject("lease", tryLease)
	subject("session", trySession)
	subject("mutex", tryMutex)
	subject("election", tryElection)
	subject("stm", trySTM)
	subject("naming", tryNaming)
	subject("mirror", tryMirror)
	subject("leasing", tryLeasing)
	subject("ordering", tryOrdering)
	subject("namespace", tryNamespace)
	subject("cluster", tryCluster)
}

func connect() *clientv3.Client {
	client, err := connectAs("", "")
	must(err)
	return client
}

// connectAs connects as a user. The name is empty if there are no users.
func connectAs(user, password string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints:            strings.Split(os.Getenv("ENDPOINTS"), ","),
		DialTimeout:          5 * time.Second,
		DialKeepAliveTime:    5 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
		Username:             user,
		Password:             password,
		Logger:               zap.NewNop(),
	})
}

func covered(what string) {
	fmt.Println("covered:", what)
}

func fault(kind string) {
	fmt.Println("fault:", kind)
	answer, err := stdin.ReadString('\n')
	must(err)
	equal(answer, "done\n")
}

// must exits with an error message if a request fails that must succeed.
func must(err error) {
	if err != nil {
		_ = log.Output(2, err.Error())
		os.Exit(1)
	}
}

func check(holds bool, format string, arguments ...any) {
	if !holds {
		_ = log.Output(2, fmt.Sprintf(format, arguments...))
		os.Exit(1)
	}
}

func equal[T any](actual, expected T) {
	if !reflect.DeepEqual(actual, expected) {
		_ = log.Output(2, fmt.Sprintf("got %+v, expected %+v", actual, expected))
		os.Exit(1)
	}
}

// fails checks that a request was rejected with the expected error.
func fails(err error, expected error) {
	if err == nil || err.Error() != expected.Error() {
		_ = log.Output(2, fmt.Sprintf("got the error %v, expected %v", err, expected))
		os.Exit(1)
	}
}

// eventually calls a function until it returns no error.
func eventually(what string, look func() error) {
	deadline := time.Now().Add(patience)
	for {
		err := look()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			_ = log.Output(2, fmt.Sprintf("%s: timed out after %v: %v", what, patience, err))
			os.Exit(1)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// receive returns the next value of a channel. It exits with an error message if there is none.
func receive[T any](what string, channel <-chan T) T {
	select {
	case value, open := <-channel:
		if !open {
			_ = log.Output(2, what+": the channel is closed")
			os.Exit(1)
		}
		return value
	case <-time.After(patience):
		_ = log.Output(2, what+": timed out after "+patience.String())
		os.Exit(1)
		panic("unreachable")
	}
}

// A long is a watch and a lease that must continue while the leader changes. The client keeps the
// lease alive.
type long struct {
	client *clientv3.Client
	watch  clientv3.WatchChan
	lease  clientv3.LeaseID
	alive  <-chan *clientv3.LeaseKeepAliveResponse
	seen   int64
}

func startLong(client *clientv3.Client) *long {
	ctx := context.Background()
	put, err := client.Put(ctx, "long/watch", "start")
	must(err)
	watch := client.Watch(clientv3.WithRequireLeader(ctx), "long/", clientv3.WithPrefix(),
		clientv3.WithRev(put.Header.Revision), clientv3.WithCreatedNotify())
	check(receive("created", watch).Created, "the first response does not report the creation")
	receive("the first event", watch)
	grant, err := client.Grant(ctx, 5)
	must(err)
	alive := make(chan *clientv3.LeaseKeepAliveResponse, 1)
	go keepAlive(client, grant.ID, alive)
	_, err = client.Put(ctx, "leased for long", "here", clientv3.WithLease(grant.ID))
	mustHaveLease(err)
	return &long{client, watch, grant.ID, alive, put.Header.Revision}
}

func mustHaveLease(err error) {
	check(!errors.Is(err, rpctypes.ErrLeaseNotFound), leaseExpired)
	must(err)
}

// keepAlive renews a lease until it has ended. The client gives up if an election takes longer than
// the TTL. It then starts again, because a new leader must give the lease its whole TTL.
func keepAlive(client *clientv3.Client, lease clientv3.LeaseID, alive chan<- *clientv3.LeaseKeepAliveResponse) {
	defer close(alive)
	for {
		renewals, err := client.KeepAlive(context.Background(), lease)
		must(err)
		for renewal := range renewals {
			select {
			case alive <- renewal:
			default:
			}
		}
		if left, err := client.TimeToLive(context.Background(), lease); err == nil && left.TTL < 0 {
			return
		}
	}
}

// goOn writes a few values and checks that the watch receives them in order. A write may be
// repeated. The server may cancel the watch while there is no leader. Then a new watch continues
// after the last event.
func (l *long) goOn(when string) {
	last := ""
	for i := range 5 {
		last = fmt.Sprintf("%s %d", when, i)
		eventually("a write", func() error {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			defer cancel()
			_, err := l.client.Put(ctx, "long/watch", last)
			return err
		})
	}
	expected := 0
	for expected < 5 {
		var response clientv3.WatchResponse
		select {
		case value, open := <-l.watch:
			if open {
				response = value
			}
			if !open || value.Err() != nil {
				check(response.CompactRevision == 0, "events were compacted before the watch received them")
				l.watch = l.client.Watch(clientv3.WithRequireLeader(context.Background()), "long/",
					clientv3.WithPrefix(), clientv3.WithRev(l.seen+1))
				continue
			}
		case <-time.After(patience):
			check(false, "no event %d %s", expected, when)
		}
		for _, event := range response.Events {
			check(event.Kv.ModRevision > l.seen, "event %v comes after revision %d", event, l.seen)
			l.seen = event.Kv.ModRevision
			switch string(event.Kv.Value) {
			case fmt.Sprintf("%s %d", when, expected):
				expected++
			case fmt.Sprintf("%s %d", when, expected-1):
				// A write that was repeated, because the answer to the first attempt was lost.
			default:
				check(false, "%s: event %s instead of number %d", when, event.Kv.Value, expected)
			}
		}
	}
	for len(l.alive) > 0 {
		<-l.alive
	}
	renewal, open := <-l.alive
	check(open, leaseExpired)
	equal(renewal.TTL, 5)
	get, err := l.client.Get(context.Background(), "leased for long")
	must(err)
	_, err = l.client.KeepAliveOnce(context.Background(), l.lease)
	mustHaveLease(err)
	equal(len(get.Kvs), 1)
}

func (l *long) end() {
	_, err := l.client.Revoke(context.Background(), l.lease)
	mustHaveLease(err)
	get, err := l.client.Get(context.Background(), "leased for long")
	must(err)
	equal(len(get.Kvs), 0)
	for range l.alive {
		// The channel delivers pending responses, and closes because the lease does not exist any
		// more.
	}
	covered("watch and keep-alive while the leader changes; WithRequireLeader")
}
