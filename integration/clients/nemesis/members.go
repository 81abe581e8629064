// Calls to single members, without the library's retries.

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/api/v3/version"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
)

// atEach runs a function for all members at once, each on a new connection as root.
func atEach(urls []string, run func(string, *grpc.ClientConn) error) error {
	security := insecure.NewCredentials()
	if config := tlsOf("root"); config != nil {
		security = credentials.NewTLS(config)
	}
	problems := make([]error, len(urls))
	var running sync.WaitGroup
	for position, member := range urls {
		running.Go(func() {
			connection := must(grpc.NewClient(must(url.Parse(member)).Host, grpc.WithTransportCredentials(security)))
			defer connection.Close()
			if err := run(member, connection); err != nil {
				problems[position] = fmt.Errorf("%s: %w", member, err)
			}
		})
	}
	running.Wait()
	return errors.Join(problems...)
}

// probe demands an answer or an error for a write and for a watcher. After an error, the health
// service must admit it.
func probe(current session, member *grpc.ClientConn) error {
	return eventually("a member that serves or says that it does not", func(context.Context) error {
		ctx, cancel := context.WithTimeout(context.Background(), patience+time.Second)
		defer cancel()
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataClientAPIVersionKey, version.APIVersion, failoverHeader, "1")
		err := errors.Join(current.probeWrite(ctx, pb.NewKVClient(member)), nextEvent(ctx, member))
		if err == nil {
			return nil
		}
		report, _ := health.NewHealthClient(member).Check(ctx, &health.HealthCheckRequest{})
		if ctx.Err() != nil || report.GetStatus() == health.HealthCheckResponse_SERVING {
			return fmt.Errorf("its health is %v after: %w", report.GetStatus(), err)
		}
		return nil
	})
}

func nextEvent(ctx context.Context, member *grpc.ClientConn) error {
	stream, err := pb.NewWatchClient(member).Watch(ctx)
	if err != nil {
		return err
	}
	all := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}}
	err = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: all}})
	for response := new(pb.WatchResponse); err == nil && len(response.Events) == 0 && !response.Canceled; {
		response, err = stream.Recv()
	}
	return err
}

// leaderIfReady makes one attempt, because the caller may have to start a member again.
func leaderIfReady(urls []string) (any, error) {
	var leader atomic.Value
	err := atEach(urls, func(url string, member *grpc.ClientConn) error {
		return once(func(ctx context.Context) error {
			if _, err := pb.NewKVClient(member).Range(ctx, &pb.RangeRequest{Key: []byte("probe")}); err != nil {
				return err
			}
			status, err := pb.NewMaintenanceClient(member).Status(ctx, &pb.StatusRequest{})
			if err == nil && status.Leader == status.Header.MemberId {
				leader.Store(url)
			}
			return err
		})
	})
	return leader.Load(), err
}

// compareMembers demands these keys, no alarm, and equal hashes and members at each member.
func compareMembers(urls []string, revision int64, keys state) error {
	return eventually("equal states", func(ctx context.Context) error {
		var first atomic.Value
		return atEach(urls, func(_ string, member *grpc.ClientConn) error {
			maintenance := pb.NewMaintenanceClient(member)
			all, rangeErr := pb.NewKVClient(member).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision})
			hash, hashErr := maintenance.HashKV(ctx, &pb.HashKVRequest{Revision: revision})
			alarms, alarmErr := maintenance.Alarm(ctx, &pb.AlarmRequest{})
			list, listErr := pb.NewClusterClient(member).MemberList(ctx, &pb.MemberListRequest{})
			if err := errors.Join(rangeErr, hashErr, alarmErr, listErr); err != nil {
				return err
			}
			if found := stateOf(all.Kvs); !maps.Equal(found, keys) || len(alarms.Alarms) > 0 {
				return fmt.Errorf("it has %v and the alarms %v, and watchers have %v", found, alarms.Alarms, keys)
			}
			summary := fmt.Sprint("hash ", hash.Hash, " since ", hash.CompactRevision, ", members ", list.Members)
			if first.CompareAndSwap(nil, summary); first.Load() != summary {
				return fmt.Errorf("it has %s, and another member %s", summary, first.Load())
			}
			return nil
		})
	})
}

func serial(member string) (any, error) {
	connection, err := tls.DialWithDialer(&net.Dialer{Timeout: *timeout}, "tcp", must(url.Parse(member)).Host, tlsOf("root"))
	if err != nil {
		return nil, err
	}
	defer connection.Close()
	return connection.ConnectionState().PeerCertificates[0].SerialNumber, nil
}
