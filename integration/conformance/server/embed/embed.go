// Package embed stands in for etcd's package of the same name, as far as Kubernetes' storage tests
// use it. Instead of running etcd inside the test, it starts the binary that the environment
// variable CONFORMANCE_SERVER names, so that the same tests run against etcd and etcdd.
package embed

import (
	"bufio"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

const readyLine = "ready to serve client requests"

// Config has the settings that the tests change. A test that needs another one does not compile.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	QuotaBackendBytes                     int64
	UnsafeNoFsync                         bool
	WatchProgressNotifyInterval           time.Duration
	// The tests read this to configure their client, and leave it empty.
	ClientTLSInfo transport.TLSInfo
	// The server's log goes to this logger.
	ZapLoggerBuilder *zap.Logger
}

// Etcd is a running server.
type Etcd struct {
	Server *Server
}

// Server controls the server's process.
type Server struct {
	process    *exec.Cmd
	clientURLs []string
	ready      chan struct{}
	// Receives an error if the server exits before Stop, and is then closed.
	exited chan error
}

func NewConfig() *Config { return &Config{Name: "default"} }

func NewZapLoggerBuilder(logger *zap.Logger) *zap.Logger { return logger }

func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

// StartEtcd starts the server, and waits until it serves clients.
func StartEtcd(c *Config) (*Etcd, error) {
	process := exec.Command(os.Getenv("CONFORMANCE_SERVER"), c.flags()...)
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	stderr, err := process.StderrPipe()
	if err == nil {
		err = process.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("cannot start CONFORMANCE_SERVER: %w", err)
	}
	log, last := bufio.NewScanner(stderr), ""
	log.Buffer(nil, bufio.MaxScanTokenSize<<8)
	for !strings.Contains(last, readyLine) {
		if !log.Scan() {
			err := fmt.Errorf("the server exited with %v: %s", process.Wait(), last)
			if strings.Contains(last, syscall.EADDRINUSE.Error()) {
				// The tests retry this error with other ports.
				err = errors.Join(err, syscall.EADDRINUSE)
			}
			return nil, err
		}
		last = log.Text()
	}
	server := &Server{process, toStrings(c.AdvertiseClientUrls), make(chan struct{}), make(chan error, 1)}
	close(server.ready)
	go func() {
		defer close(server.exited)
		for log.Scan() {
			last = log.Text()
			c.ZapLoggerBuilder.Info(last)
		}
		if err := process.Wait(); process.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
			server.exited <- fmt.Errorf("the server exited with %v: %s", err, last)
		}
	}()
	return &Etcd{server}, nil
}

func (c *Config) flags() []string {
	join := func(urls []url.URL) string { return strings.Join(toStrings(urls), ",") }
	flags := []string{
		"--name=" + c.Name,
		"--data-dir=" + c.Dir,
		"--initial-cluster=" + c.InitialCluster,
		"--listen-client-urls=" + join(c.ListenClientUrls),
		"--advertise-client-urls=" + join(c.AdvertiseClientUrls),
		"--listen-peer-urls=" + join(c.ListenPeerUrls),
		"--initial-advertise-peer-urls=" + join(c.AdvertisePeerUrls),
		fmt.Sprint("--quota-backend-bytes=", c.QuotaBackendBytes),
		fmt.Sprint("--unsafe-no-fsync=", c.UnsafeNoFsync),
	}
	if c.WatchProgressNotifyInterval != 0 {
		flags = append(flags, fmt.Sprint("--watch-progress-notify-interval=", c.WatchProgressNotifyInterval))
	}
	return flags
}

func (e *Etcd) Close() { e.Server.Stop() }

func (e *Etcd) Err() <-chan error { return e.Server.exited }

func (s *Server) ReadyNotify() <-chan struct{} { return s.ready }

func (s *Server) Cluster() *Server { return s }

func (s *Server) ClientURLs() []string { return s.clientURLs }

// Stop kills the server, and waits until it has exited.
func (s *Server) Stop() {
	if err := s.process.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		panic(err)
	}
	if err := <-s.exited; err != nil {
		panic(err)
	}
}

func toStrings(urls []url.URL) (texts []string) {
	for _, url := range urls {
		texts = append(texts, url.String())
	}
	return texts
}
