// Clients on etcd's own library that work during faults, and the checks of what they have seen.
//
// The program reads one command a line, and answers each with a line that begins with "ok" or
// "failed". URLS are separated by commas.
//
//	begin URLS [REVISION]  starts the clients and a new history; with a revision, the keys must be
//	                       those that the former history had there
//	endpoints URLS         replaces the clients' endpoints
//	progress               waits until a new write is acknowledged
//	served                 waits until many calls in a row succeed, and all watchers are current
//	probe URLS             waits until each member serves, or says in every way that it does not
//	ready URLS             fails unless each member serves; prints the leader's URL
//	revision               prints the newest acknowledged revision
//	compact                compacts the revisions that any watcher has received
//	fill                   writes more log entries than members keep by default
//	serial URL             prints the serial number of a member's certificate
//	check URLS             stops the clients, and checks the history and these members' states
//	applications URLS      starts the applications of parity.go
//	outcomes               ends them, and prints their failures as JSON
//
// The file calls.tsv gets a row for each call, and for each write that a watcher receives: the kind,
// the call's beginning and the end in microseconds since 1970, the error, and details. The kind of a
// watcher is "watch" with its number.
//
// With the build tag "robustness", the clients and checks are those of etcd's robustness tests
// (robustness.go) instead of our own (load.go).
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"google.golang.org/grpc"
	"google.golang.org/grpc/grpclog"
)

// The bound of every wait. It is far above etcd's timeouts, so that a slow machine passes.
const patience = 60 * time.Second

var (
	folder       = flag.String("folder", ".", "where calls.tsv and the picture of a violation go")
	certificates = flag.String("certificates", "", "a folder with ca.pem, and the pairs client and root")
	password     = flag.String("password", "", "the password of root, if authentication is enabled")
	callRate     = flag.Int("rate", 20, "calls a second; a call does not wait for earlier ones")
	backlog      = flag.Int64("backlog", math.MaxInt64, "no call begins while so many are unanswered")
	timeout      = flag.Duration("timeout", 5*time.Second, "the deadline of a call")
	watchers     = flag.Int("watchers", 4, "watchers, each on its own stream; every second one requires a leader")
	leaseHolders = flag.Int("lease-holders", 2, "clients that renew leases, and let them expire")
	seed         = flag.Uint64("seed", 0, "chooses the calls")

	rows *log.Logger
	// begin starts a session. The former session is nil for the first one.
	begin = beginLoad
)

// A session runs clients, records their history, and checks it. Its methods serve the commands.
type session interface {
	setEndpoints(urls []string) error
	waitForProgress() error
	waitUntilServed() error
	// probeWrite sends a write that the session's checks tolerate, although it is not recorded.
	probeWrite(ctx context.Context, member pb.KVClient) error
	acknowledged() int64
	compact() error
	fillLog() error
	finish(members []string) (calls int, err error)
	firstViolation() error
}

func main() {
	flag.Parse()
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, io.Discard))
	rows = log.New(must(os.Create(filepath.Join(*folder, "calls.tsv"))), "", 0)
	var current session
	var compared *comparison
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		words := append(strings.Fields(input.Text()), "", "", "")
		urls := strings.Split(words[1], ",")
		var answer any
		var err error
		switch words[0] {
		case "applications":
			compared = beginComparison(urls)
		case "outcomes":
			answer, err = compared.finish()
		case "begin":
			current, err = begin(urls, current, must(strconv.ParseInt("0"+words[2], 10, 64)))
		default:
			answer, err = obey(current, words[0], urls)
		}
		if current != nil {
			err = errors.Join(current.firstViolation(), err)
		}
		switch {
		case err != nil:
			fmt.Println("failed", strings.ReplaceAll(err.Error(), "\n", "; "))
		case answer != nil:
			fmt.Println("ok", answer)
		default:
			fmt.Println("ok")
		}
	}
}

func obey(l session, command string, urls []string) (any, error) {
	switch command {
	case "endpoints":
		return nil, l.setEndpoints(urls)
	case "progress":
		return nil, l.waitForProgress()
	case "served":
		return nil, l.waitUntilServed()
	case "probe":
		return nil, atEach(urls, func(_ string, member *grpc.ClientConn) error { return probe(l, member) })
	case "ready":
		return leaderIfReady(urls)
	case "revision":
		return l.acknowledged(), nil
	case "compact":
		return nil, l.compact()
	case "fill":
		return nil, l.fillLog()
	case "serial":
		return serial(urls[0])
	case "check":
		return l.finish(urls)
	}
	return nil, fmt.Errorf("unknown command %q", command)
}

// eventually repeats an attempt, which has the deadline of a call, until it succeeds.
func eventually(what string, attempt func(context.Context) error) error {
	for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		err := once(attempt)
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s: timed out after %v: %w", what, patience, err)
		}
	}
}

func once(attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	return attempt(ctx)
}

// tlsOf returns the settings for the certificate with this name, or nil without TLS.
func tlsOf(name string) *tls.Config {
	if *certificates == "" {
		return nil
	}
	return must(transport.TLSInfo{
		CertFile:      filepath.Join(*certificates, name+".pem"),
		KeyFile:       filepath.Join(*certificates, name+"-key.pem"),
		TrustedCAFile: filepath.Join(*certificates, "ca.pem"),
	}.ClientConfig())
}

func writeRow(kind string, began time.Time, err error, details any) {
	problem := ""
	if err != nil {
		problem = err.Error()
	}
	writeEndedRow(kind, began, time.Now(), problem, details)
}

func writeEndedRow(kind string, began, ended time.Time, problem string, details any) {
	if problem != "" {
		problem = strconv.Quote(problem)
	}
	rows.Printf("%s\t%d\t%d\t%s\t%v", kind, began.UnixMicro(), ended.UnixMicro(), problem, details)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
