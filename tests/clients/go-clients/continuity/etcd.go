package main

import (
	"context"
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var (
	// For each key with a lease, the time before which it must not vanish.
	promises sync.Map
	holders  atomic.Int32
)

func writer(etcd *clientv3.Client, keys *history) func(context.Context) error {
	return func(ctx context.Context) error {
		return keys.write(func(name string) (int64, error) {
			answer, err := etcd.Put(ctx, name, "")
			if err != nil {
				return 0, err
			}
			return answer.Header.Revision, nil
		})
	}
}

// writeToBoth checks that the source accepts no write that began after the target accepted one.
// It ends when either side has accepted a write after the faults.
func writeToBoth(running context.Context, source, target func(context.Context) error) {
	var hasOpened atomic.Bool
	var writers sync.WaitGroup
	writing, finish := context.WithCancel(forever)
	defer finish()
	context.AfterFunc(running, func() {
		time.AfterFunc(patience, func() { log.Fatal("the clients have not finished") })
	})
	for side, write := range []func(context.Context) error{source, target} {
		writers.Go(func() {
			for ; writing.Err() == nil; time.Sleep(interval) {
				wasOpen, isLast := hasOpened.Load(), running.Err() != nil
				ctx, cancel := context.WithTimeout(forever, time.Second)
				err := write(ctx)
				cancel()
				if err != nil {
					continue
				}
				if side == 1 {
					hasOpened.Store(true)
				} else if wasOpen {
					log.Fatal("both clusters accept writes")
				}
				if isLast {
					finish()
				}
			}
		})
	}
	writers.Wait()
}

// watchKeys opens its watches once. Only the library resumes them.
func watchKeys(etcd *clientv3.Client, keys *history) {
	from := clientv3.WithRev(must(etcd.Get(forever, prefix)).Header.Revision + 1)
	follow := func(prefix string, take func(string, *clientv3.Event)) {
		var reason error
		for answer := range etcd.Watch(forever, prefix, clientv3.WithPrefix(), from) {
			reason = answer.Err()
			for _, event := range answer.Events {
				take(string(event.Kv.Key), event)
			}
		}
		log.Fatalf("the watch of %s has ended: %v", prefix, reason)
	}
	go follow(prefix, func(key string, event *clientv3.Event) { keys.event(key, event.Kv.ModRevision) })
	go follow("lease/"+prefix, func(key string, event *clientv3.Event) {
		if event.Type != clientv3.EventTypeDelete {
			return
		}
		if end, ok := promises.LoadAndDelete(key); ok && time.Until(end.(time.Time)) > 0 {
			log.Fatalf("%s has ended %v early", key, time.Until(end.(time.Time)))
		}
	})
}

func allKeysRemain(ctx context.Context, etcd *clientv3.Client, keys *history) error {
	answer, err := etcd.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	found := map[string]int64{}
	for _, kv := range answer.Kvs {
		found[string(kv.Key)] = kv.ModRevision
	}
	keys.mustBeIn("store", found)
	return nil
}

// leaser grants a lease, renews it once, and lets it expire.
func leaser(etcd *clientv3.Client) func(context.Context) error {
	const ttl = 4
	return func(ctx context.Context) error {
		end := time.Now().Add(ttl * time.Second)
		lease, err := etcd.Grant(ctx, ttl)
		if err != nil {
			return err
		}
		key := fmt.Sprint("lease/", prefix, lease.ID)
		promises.Store(key, end)
		if _, err = etcd.Put(ctx, key, "", clientv3.WithLease(lease.ID)); err != nil {
			promises.Delete(key)
			return err
		}
		time.Sleep(10 * interval)
		start := time.Now()
		renewal, err := etcd.KeepAliveOnce(ctx, lease.ID)
		if err == nil {
			promises.CompareAndSwap(key, end, start.Add(time.Duration(renewal.TTL)*time.Second))
		}
		return err
	}
}

func allLeasesEnded(context.Context) error {
	for key := range promises.Range {
		return fmt.Errorf("%s does not expire", key)
	}
	return nil
}

// locker takes and releases a lock, with one lease that must outlast all faults.
func locker(etcd *clientv3.Client) func(context.Context) error {
	session := must(concurrency.NewSession(etcd, concurrency.WithTTL(int(patience.Seconds()))))
	mutex := concurrency.NewMutex(session, "lock/"+prefix)
	return func(ctx context.Context) error {
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		if holders.Add(1) != 1 {
			log.Fatal("the lock has two holders")
		}
		time.Sleep(4 * interval)
		// This request keeps the lock held across an outage.
		retry("use the lock", func(ctx context.Context) error {
			answer, err := etcd.Txn(ctx).If(mutex.IsOwner()).Commit()
			if err == nil && !answer.Succeeded {
				log.Fatal("the holder has lost the lock")
			}
			return err
		})
		holders.Add(-1)
		retry("unlock", mutex.Unlock)
		return nil
	}
}
