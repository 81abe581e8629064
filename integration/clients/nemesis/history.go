// What the clients have seen, and the guarantees of watches.

package main

import (
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A key's value with the revision of its last change. That of a missing key is zero.
type record struct {
	value    string
	revision int64
}

type state map[string]record

type call struct {
	kind, key string
	// No other call has this value.
	value string
	lease clientv3.LeaseID
	// The revision that a swap demands of its key.
	expected           int64
	began, ended       time.Time
	attempts, refusals int

	err      error
	revision int64
	wrote    bool
	// The keys that the call has read, before its own write.
	found state
}

// A revision as the first watcher has received it.
type change struct {
	events  string
	after   state
	arrived time.Time
}

// The watchers watch all keys, and only received revisions are compacted. So changes has no gap.
type history struct {
	sync.Mutex
	// In the order of their beginnings.
	calls                    []*call
	byValue                  map[string]*call
	changes                  map[int64]change
	first, newest, compacted int64
	// The revision that has written each value.
	written map[string]int64
	// For each key with a lease, until when it must exist, and when a watcher saw its deletion.
	promised, deleted map[string]time.Time
	violation         error
}

func newHistory(revision int64, keys state) *history {
	return &history{
		first: revision, newest: revision, changes: map[int64]change{revision: {after: keys}},
		byValue: map[string]*call{}, written: map[string]int64{},
		promised: map[string]time.Time{}, deleted: map[string]time.Time{},
	}
}

func (h *history) begin(c *call) {
	h.Lock()
	defer h.Unlock()
	c.expected, c.began = h.changes[h.newest].after[c.key].revision, time.Now()
	h.calls, h.byValue[c.value] = append(h.calls, c), c
}

func (h *history) end(c *call) {
	h.Lock()
	defer h.Unlock()
	c.ended = time.Now()
}

// promise counts from the sending of the request, so that no delay can cause a false alarm.
func (h *history) promise(key string, sent time.Time, seconds int64) {
	h.Lock()
	defer h.Unlock()
	h.promised[key] = sent.Add(time.Duration(seconds) * time.Second)
}

func (h *history) beginCompaction() int64 {
	h.Lock()
	defer h.Unlock()
	h.compacted = h.newest
	return h.compacted
}

func (h *history) at(revision int64) state {
	h.Lock()
	defer h.Unlock()
	return h.changes[revision].after
}

// acknowledged returns the newest revision of the writes that began after a time, or 0.
func (h *history) acknowledged(since time.Time) (revision int64) {
	h.Lock()
	defer h.Unlock()
	for _, c := range h.calls {
		if c.began.After(since) && !c.ended.IsZero() && c.wrote {
			revision = max(revision, c.revision)
		}
	}
	return revision
}

// findStreak succeeds if enough calls in a row that began after a time have succeeded.
func (h *history) findStreak(since time.Time) error {
	h.Lock()
	defer h.Unlock()
	length, problem := 0, errors.New("calls are not answered")
	for _, c := range h.calls {
		if c.began.Before(since) || c.ended.IsZero() {
			length = 0
		} else if c.err != nil {
			length, problem = 0, c.err
		} else if length++; length == streak {
			return nil
		}
	}
	return problem
}

// receive checks a response to a watcher that has all revisions up to position. It returns the
// watcher's new position.
func (h *history) receive(watcher string, position int64, response *clientv3.WatchResponse) int64 {
	h.Lock()
	defer h.Unlock()
	if response.CompactRevision > h.compacted {
		h.violate("%s is told of a compaction at %d, which was not requested", watcher, response.CompactRevision)
	}
	if response.Header != nil && response.IsProgressNotify() && response.Header.Revision > position {
		h.violate("%s is told of progress to %d, but has only %d", watcher, response.Header.Revision, position)
	}
	for events := response.Events; len(events) > 0; {
		revision, count := events[0].Kv.ModRevision, 1
		for count < len(events) && events[count].Kv.ModRevision == revision {
			count++
		}
		if revision != position+1 {
			h.violate("%s receives revision %d after %d", watcher, revision, position)
		}
		h.apply(watcher, revision, events[:count])
		position, events = revision, events[count:]
	}
	return max(position, response.CompactRevision)
}

func (h *history) apply(watcher string, revision int64, events []*clientv3.Event) {
	next := change{after: state{}, arrived: time.Now()}
	maps.Copy(next.after, h.changes[revision-1].after)
	for _, event := range events {
		key, value := string(event.Kv.Key), string(event.Kv.Value)
		next.events += fmt.Sprintf("[%v %s %s]", event.Type, key, value)
		if previous := recordOf(event.PrevKv); previous != next.after[key] && revision > h.compacted {
			h.violate("%s receives %v as %s before revision %d, not %v", watcher, previous, key, revision, next.after[key])
		}
		next.after[key] = recordOf(event.Kv)
		if event.Type == clientv3.EventTypeDelete {
			delete(next.after, key)
			if h.deleted[key].IsZero() {
				h.deleted[key] = next.arrived
			}
		} else if c := h.byValue[value]; c != nil {
			if other := h.written[value]; other != 0 && other != revision {
				h.violate("the write of %s is applied twice, at revisions %d and %d", value, other, revision)
			}
			h.written[value] = revision
			writeRow(watcher, c.began, nil, revision)
		}
	}
	if known, found := h.changes[revision]; !found {
		h.changes[revision], h.newest = next, revision
	} else if known.events != next.events {
		h.violate("%s receives %s at revision %d, and another watcher %s", watcher, next.events, revision, known.events)
	}
}

// violate keeps only the first violation, because later ones often follow from it.
func (h *history) violate(format string, values ...any) {
	if h.violation == nil {
		h.violation = fmt.Errorf("violation: "+format, values...)
	}
}

func (h *history) firstViolation() error {
	h.Lock()
	defer h.Unlock()
	return h.violation
}

func (c *call) String() string {
	return fmt.Sprintf("%s %s %s (found %v, wrote %v, revision %d, %d of %d attempts refused)",
		c.kind, c.key, c.value, c.found[c.key], c.wrote, c.revision, c.refusals, c.attempts)
}

func recordOf(kv *mvccpb.KeyValue) record {
	return record{string(kv.GetValue()), kv.GetModRevision()}
}

func stateOf(kvs []*mvccpb.KeyValue) state {
	keys := state{}
	for _, kv := range kvs {
		keys[string(kv.Key)] = recordOf(kv)
	}
	return keys
}
