package main

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Timeout after the last write for the events of all acknowledged writes.
const deliveryTimeout = 60 * time.Second

// watch checks that the numbers of each key with a prefix arrive in order and without gaps.
type watch struct {
	client *client
	prefix string
	// The activity that counts the events.
	events activity
	// Protects the fields below.
	mu       sync.Mutex
	revision int64
	last     map[string]int64
}

func newWatch(client *client, prefix string, events activity) *watch {
	return &watch{client: client, prefix: prefix, events: events, last: map[string]int64{}}
}

// start reads the current keys and watches from the next revision.
func (w *watch) start() bool {
	isRead := w.client.retry("get", func(ctx context.Context) error {
		answer, err := w.client.etcd.Get(ctx, w.prefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		w.revision = answer.Header.Revision
		for _, found := range answer.Kvs {
			w.last[string(found.Key)], err = strconv.ParseInt(string(found.Value), 10, 64)
		}
		return err
	})
	if isRead {
		w.client.report.update(func(r *report) { r.Watches++ })
		go w.follow()
	}
	return isRead
}

// follow receives events until the client finishes. If the watch ends before that, it reports a
// fault and opens a new watch at the next revision.
func (w *watch) follow() {
	c := w.client
	for c.watching.Err() == nil {
		from := clientv3.WithRev(w.revision + 1)
		reason := errors.New("closed without a reason")
		for answer := range c.etcd.Watch(c.watching, w.prefix, clientv3.WithPrefix(), from) {
			if err := answer.Err(); err != nil {
				reason = err
			}
			for _, event := range answer.Events {
				w.take(event)
			}
		}
		if c.watching.Err() == nil {
			c.report.wrong("client %d: the watch of %s ended: %v", c.number, w.prefix, reason)
			time.Sleep(retryDelay)
		}
	}
}

func (w *watch) take(event *clientv3.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	c, key, revision := w.client, string(event.Kv.Key), event.Kv.ModRevision
	c.report.update(func(r *report) { r.Events++ })
	c.activities[w.events].Add(1)
	if revision <= w.revision {
		c.report.wrong("client %d: %s: revision %d after %d", c.number, key, revision, w.revision)
	}
	w.revision = revision
	if event.Type == mvccpb.DELETE {
		c.report.wrong("client %d: %s was deleted at revision %d", c.number, key, revision)
		return
	}
	number, before := string(event.Kv.Value), w.last[key]
	if number != strconv.FormatInt(before+1, 10) {
		c.report.wrong("client %d: %s: event %s after %d", c.number, key, number, before)
	}
	w.last[key], _ = strconv.ParseInt(number, 10, 64)
}

// waitForAll waits until the events of all acknowledged writes below the prefix have arrived.
func (w *watch) waitForAll(deadline time.Time) {
	c := w.client
	c.report.written.Range(func(key, number any) bool {
		name, wanted := key.(string), number.(int64)
		for strings.HasPrefix(name, w.prefix) && w.lastOf(name) < wanted {
			if time.Now().After(deadline) {
				found := w.lastOf(name)
				c.report.wrong("client %d: %s: event %d is missing after %d", c.number, name, wanted, found)
				break
			}
			time.Sleep(10 * time.Millisecond)
		}
		return true
	})
}

func (w *watch) lastOf(key string) int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.last[key]
}
