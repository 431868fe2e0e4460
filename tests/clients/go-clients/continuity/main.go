// Command continuity checks that a tenant behaves as one store while it moves or its members fail.
// It prints "running" once every client works, and its verdict after SIGTERM. tests/operator uses it.
package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	interval = 50 * time.Millisecond
	// Longer than any outage that a scenario causes.
	patience = 3 * time.Minute
)

var (
	secret    = flag.String("secret", ".", "directory with ca.crt, tls.crt, tls.key and endpoint")
	source    = flag.String("source", "", "also write directly to this URL of a move's source")
	target    = flag.String("target", "", "and to this URL of its target")
	api       = flag.String("api", "", "also write and watch at this API server, with $API_TOKEN")
	megabytes = flag.Int("megabytes", 0, "only store this much data")
	leases    = flag.Int("leases", 0, "only grant this many leases")

	prefix  = fmt.Sprintf("check-%d-", time.Now().UnixNano())
	forever = context.Background()
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func connect(url string, options ...grpc.DialOption) *clientv3.Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(*secret + "/ca.crt")))
	pair := must(tls.LoadX509KeyPair(*secret+"/tls.crt", *secret+"/tls.key"))
	return must(clientv3.New(clientv3.Config{
		Endpoints:            []string{url},
		TLS:                  &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}},
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
		DialOptions:          options,
	}))
}

// retry repeats a step until it succeeds.
func retry(what string, step func(context.Context) error) {
	for deadline := time.Now().Add(patience); ; time.Sleep(interval) {
		if err := attempt(step); err == nil {
			return
		} else if time.Now().After(deadline) {
			log.Fatalf("%s: %v", what, err)
		}
	}
}

func attempt(step func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(forever, 5*time.Second)
	defer cancel()
	return step(ctx)
}

func fill(etcd *clientv3.Client) {
	var workers sync.WaitGroup
	var next atomic.Int64
	for range 32 {
		workers.Go(func() {
			value := make([]byte, 10_000)
			for n := int(next.Add(1)); n <= *leases+*megabytes*100; n = int(next.Add(1)) {
				retry("fill", func(ctx context.Context) (err error) {
					if n <= *leases {
						_, err = etcd.Grant(ctx, 7200)
					} else {
						must(rand.Read(value))
						_, err = etcd.Put(ctx, fmt.Sprint("fill/", n), string(value))
					}
					return err
				})
			}
		})
	}
	workers.Wait()
}

func main() {
	flag.Parse()
	_ = os.Setenv("ETCD_CLIENT_DEBUG", "fatal")
	endpoint := string(must(os.ReadFile(*secret + "/endpoint")))
	etcd := connect(endpoint)
	if *megabytes+*leases > 0 {
		fill(etcd)
		return
	}
	running, stop := signal.NotifyContext(forever, syscall.SIGTERM)
	defer stop()
	var started, finished sync.WaitGroup
	var pause time.Duration
	// Each step must succeed before the faults, and again after them.
	repeat := func(what string, step func(context.Context) error) {
		started.Add(1)
		finished.Go(func() {
			retry(what, step)
			started.Done()
			for isLast := false; !isLast; time.Sleep(interval) {
				isLast = running.Err() != nil
				start := time.Now()
				retry(what, step)
				if what == "write" {
					pause = max(pause, time.Since(start))
				}
			}
		})
	}
	keys, objects := newHistory(), newHistory()
	watchKeys(connect(endpoint), keys)
	repeat("write", writer(etcd, keys))
	repeat("lease", leaser(etcd))
	repeat("lock", locker(connect(endpoint)))
	repeat("lock", locker(connect(endpoint)))
	if *api != "" {
		watchObjects(objects)
		repeat("create", creator(objects))
	}
	if *source != "" {
		// These two must notice at once that a side has opened, so their back-off does not grow.
		eager := grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 4 * interval, Multiplier: 1, MaxDelay: 4 * interval},
			MinConnectTimeout: 2 * time.Second,
		})
		from, to := writer(connect(*source, eager), keys), writer(connect(*target, eager), keys)
		retry("write to the source", from)
		finished.Go(func() { writeToBoth(running, from, to) })
	}
	started.Wait()
	fmt.Println("running")
	finished.Wait()
	retry("events", keys.allEventsArrived)
	retry("keys", func(ctx context.Context) error { return allKeysRemain(ctx, etcd, keys) })
	if *api != "" {
		retry("events of objects", objects.allEventsArrived)
		retry("objects", func(ctx context.Context) error { return allObjectsRemain(ctx, objects) })
	}
	retry("leases", allLeasesEnded)
	fmt.Printf("%d writes, %d objects, longest write pause %d ms\n",
		len(keys.written), len(objects.written), pause.Milliseconds())
}
