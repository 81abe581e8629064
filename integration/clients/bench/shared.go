package main

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	readers  = 10
	putEvery = 10 * time.Millisecond
	putKey   = "small"
	// gRPC enlarges its windows in this time.
	warmup = time.Second
	// The limit for the last answers.
	patience = 30 * time.Second
)

// shareConnection prints "read" with the bytes of each range that ends in the measured time. It
// prints "put" and "event" with the microseconds from the start of each put until its answer and
// its event. A put does not wait for earlier ones.
func shareConnection(url, prefix string, measured time.Duration) {
	client := must(clientv3.New(clientv3.Config{Endpoints: []string{url}}))
	ctx, cancel := context.WithTimeout(context.Background(), warmup+measured+patience)
	defer cancel()
	watcher := client.Watch(ctx, putKey, clientv3.WithCreatedNotify())
	<-watcher
	begin, puts := time.Now().Add(warmup), int(measured/putEvery)

	var calls sync.WaitGroup
	for range readers {
		calls.Go(func() {
			for time.Since(begin) < measured {
				bytes := 0
				for _, pair := range must(client.Get(ctx, prefix, clientv3.WithPrefix())).Kvs {
					bytes += len(pair.Value)
				}
				if now := time.Since(begin); now > 0 && now < measured {
					fmt.Println("read", bytes)
				}
			}
		})
	}
	calls.Go(func() { timeEvents(watcher, begin, puts) })
	for number := range puts {
		time.Sleep(time.Duration(number)*putEvery - time.Since(begin))
		calls.Go(func() {
			sent := time.Since(begin)
			must(client.Put(ctx, putKey, sent.String()))
			fmt.Println("put", (time.Since(begin) - sent).Microseconds())
		})
	}
	calls.Wait()
}

// timeEvents receives events whose values are the start of their put, as a duration since begin.
func timeEvents(watcher clientv3.WatchChan, begin time.Time, missing int) {
	for response := range watcher {
		check(response.Err())
		for _, event := range response.Events {
			sent := must(time.ParseDuration(string(event.Kv.Value)))
			fmt.Println("event", (time.Since(begin) - sent).Microseconds())
		}
		if missing -= len(response.Events); missing <= 0 {
			return
		}
	}
	log.Fatalf("%d events have not arrived", missing)
}
