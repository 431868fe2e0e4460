package main

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Timeout of a single attempt.
	attemptTimeout = 5 * time.Second
	// Timeout of a call including all retries, after which it counts as a fault.
	callTimeout = 30 * time.Second
	retryDelay  = 100 * time.Millisecond
)

// activity is a type of work that each client does repeatedly.
type activity int

const (
	writes activity = iota
	renewals
	ownEvents
	sharedEvents
	activityCount
)

func (a activity) String() string {
	return [...]string{"write", "renewal", "event of its own keys", "event of the shared keys"}[a]
}

// client is one client process of an application: a connection, watches and a lease.
type client struct {
	number   int
	options  options
	report   *report
	etcd     *clientv3.Client
	watching context.Context
	cancel   context.CancelFunc
	lease    atomic.Int64
	// The prefixes of this client's own keys, and of the keys that all clients watch.
	own, shared string
	watches     []*watch
	activities  [activityCount]atomic.Int64
}

func newClient(number int, options options, keyspace string, report *report) *client {
	_, user := options.etcdConfig(number)
	client := &client{number: number, options: options, report: report}
	client.own = fmt.Sprintf("%s/%s/%d/", user, keyspace, number)
	client.shared = fmt.Sprintf("shared/%s/", keyspace)
	client.watching, client.cancel = context.WithCancel(context.Background())
	return client
}

// connect logs in, opens the watches and starts to renew a lease with an attached key.
func (c *client) connect() bool {
	config, _ := c.options.etcdConfig(c.number)
	isConnected := c.retry("login", func(context.Context) (err error) {
		c.etcd, err = clientv3.New(config)
		return err
	})
	if !isConnected {
		return false
	}
	c.watches = []*watch{newWatch(c, c.own, ownEvents), newWatch(c, c.shared, sharedEvents)}
	for _, watch := range c.watches {
		if !watch.start() {
			return false
		}
	}
	c.report.update(func(r *report) { r.Clients++ })
	return c.keepLease()
}

// keepLease grants a lease, attaches a key to it and renews it until the client finishes.
func (c *client) keepLease() bool {
	var lease clientv3.LeaseID
	isGranted := c.retry("grant", func(ctx context.Context) error {
		answer, err := c.etcd.Grant(ctx, c.options.ttl)
		if err == nil {
			lease = answer.ID
		}
		return err
	})
	if !isGranted {
		return false
	}
	answers, err := c.etcd.KeepAlive(c.watching, lease)
	if err != nil {
		c.report.wrong("client %d: keep-alive: %v", c.number, err)
		return false
	}
	c.lease.Store(int64(lease))
	go c.followRenewals(answers)
	return c.put(c.leaseKey(), 1, clientv3.WithLease(lease))
}

func (c *client) leaseKey() string {
	return fmt.Sprintf("%slease-%x", c.own, c.lease.Load())
}

// followRenewals reads keep-alive responses until the client finishes. If the library gives up the
// lease before that, it reports a fault and grants a new lease.
func (c *client) followRenewals(answers <-chan *clientv3.LeaseKeepAliveResponse) {
	last := time.Now()
	for range answers {
		gap := time.Since(last).Seconds()
		last = time.Now()
		c.activities[renewals].Add(1)
		c.report.update(func(r *report) {
			r.KeepAlives++
			r.LongestKeepAliveGap = max(r.LongestKeepAliveGap, gap)
		})
	}
	if c.watching.Err() == nil {
		after := time.Since(last).Seconds()
		c.report.wrong("client %d: keep-alive ended, %.1f s after a renewal", c.number, after)
		c.keepLease()
	}
}

// write increments the client's own key, and a shared key if it has one, until the context ends.
func (c *client) write(running context.Context) {
	keys := []string{c.own + "counter"}
	if c.number < sharedKeys {
		keys = append(keys, c.shared+strconv.Itoa(c.number))
	}
	next := make([]int64, len(keys))
	// Stagger the writes of the clients.
	time.Sleep(c.options.interval * time.Duration(c.number) / time.Duration(c.options.clients))
	ticks := time.NewTicker(c.options.interval)
	defer ticks.Stop()
	for {
		for index, key := range keys {
			if c.put(key, next[index]+1) {
				next[index]++
			}
		}
		c.read(keys[0], next[0])
		select {
		case <-running.Done():
			return
		case <-ticks.C:
		}
	}
}

// put writes the next number to a key exactly once, even if several attempts are needed.
func (c *client) put(key string, number int64, options ...clientv3.OpOption) bool {
	value := strconv.FormatInt(number, 10)
	follows := clientv3.Compare(clientv3.Value(key), "=", strconv.FormatInt(number-1, 10))
	if number == 1 {
		follows = clientv3.Compare(clientv3.CreateRevision(key), "=", 0)
	}
	isWritten := c.retry("put", func(ctx context.Context) error {
		put := clientv3.OpPut(key, value, options...)
		answer, err := c.etcd.Txn(ctx).If(follows).Then(put).Else(clientv3.OpGet(key)).Commit()
		if err != nil {
			return err
		}
		if !answer.Succeeded {
			// An earlier attempt may have succeeded without a response.
			found := answer.Responses[0].GetResponseRange().Kvs
			if len(found) != 1 || string(found[0].Value) != value {
				c.report.wrong("client %d: %s is %v, not %d", c.number, key, found, number)
			}
		}
		return nil
	})
	if isWritten {
		c.report.wrote()
		c.activities[writes].Add(1)
		c.report.written.Store(key, number)
	}
	return isWritten
}

// read checks that a linearizable read returns the last written number.
func (c *client) read(key string, number int64) {
	c.retry("get", func(ctx context.Context) error {
		answer, err := c.etcd.Get(ctx, key)
		if err != nil {
			return err
		}
		c.report.update(func(r *report) { r.Reads++ })
		found := int64(0)
		if len(answer.Kvs) > 0 {
			found, err = strconv.ParseInt(string(answer.Kvs[0].Value), 10, 64)
		}
		// A put that timed out may have been applied.
		if found != number && found != number+1 {
			c.report.wrong("client %d: %s is %d after %d was written", c.number, key, found, number)
		}
		return err
	})
}

// finish checks the client's events and its lease, and stops it cleanly.
func (c *client) finish() {
	deadline := time.Now().Add(deliveryTimeout)
	for _, watch := range c.watches {
		watch.waitForAll(deadline)
	}
	c.retry("get", func(ctx context.Context) error {
		answer, err := c.etcd.Get(ctx, c.leaseKey())
		if err == nil && len(answer.Kvs) != 1 {
			c.report.wrong("client %d: %s is gone", c.number, c.leaseKey())
		}
		return err
	})
	c.cancel()
	// The connection is closed when the process exits.
	c.retry("revoke", func(ctx context.Context) error {
		_, err := c.etcd.Revoke(ctx, clientv3.LeaseID(c.lease.Load()))
		return err
	})
}

// retry repeats a call until it succeeds or callTimeout has passed.
func (c *client) retry(what string, call func(context.Context) error) bool {
	began := time.Now()
	for {
		ctx, cancel := context.WithTimeout(context.Background(), attemptTimeout)
		err := call(ctx)
		cancel()
		took := time.Since(began)
		c.report.update(func(r *report) { r.LongestCall = max(r.LongestCall, took.Seconds()) })
		if err == nil {
			return true
		}
		c.report.retried(what, err)
		if took > callTimeout {
			c.report.wrong("client %d: %s failed for %.0f s: %v", c.number, what, took.Seconds(), err)
			return false
		}
		time.Sleep(retryDelay)
	}
}

// waitServed waits until each client has done each activity once more.
func waitServed(clients []*client) {
	began := time.Now()
	before := make([][activityCount]int64, len(clients))
	for number, client := range clients {
		for activity := range activityCount {
			before[number][activity] = client.activities[activity].Load()
		}
	}
	for number, client := range clients {
		for activity := range activityCount {
			for client.activities[activity].Load() == before[number][activity] {
				if time.Since(began) > callTimeout {
					client.report.wrong("client %d: no %s for %s", number, activity, callTimeout)
					break
				}
				time.Sleep(10 * time.Millisecond)
			}
		}
	}
	recovery := time.Since(began).Seconds()
	clients[0].report.update(func(r *report) { r.LongestRecovery = max(r.LongestRecovery, recovery) })
}
