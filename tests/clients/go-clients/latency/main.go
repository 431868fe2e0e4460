// Command latency sends gets and puts at a fixed rate until its input ends, for holdfast-bench.
// For each call, it prints a line of JSON: [start in Unix µs, duration in µs, error or null].
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Longer than a call takes on a member whose syncs take 300 ms.
const callTimeout = 2 * time.Second

var (
	endpoints = flag.String("endpoints", "", "URLs, separated by commas")
	ca        = flag.String("cacert", "", "file of the CA that certifies the servers")
	cert      = flag.String("cert", "", "file of the client certificate")
	key       = flag.String("key", "", "file of its key")
	rate      = flag.Float64("rate", 100, "calls per second")
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func call(etcd *clientv3.Client) {
	// Alternating calls would follow the round robin, and send all puts to one of two members.
	operation := clientv3.OpGet("/bench/key")
	if rand.N(2) == 0 {
		operation = clientv3.OpPut("/bench/key", "value")
	}
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	start := time.Now()
	_, err := etcd.Do(ctx, operation)
	line := []any{start.UnixMicro(), time.Since(start).Microseconds(), nil}
	if err != nil {
		line[2] = err.Error()
	}
	fmt.Printf("%s\n", must(json.Marshal(line)))
}

func main() {
	flag.Parse()
	_ = os.Setenv("ETCD_CLIENT_DEBUG", "fatal")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(*ca)))
	pair := must(tls.LoadX509KeyPair(*cert, *key))
	etcd := must(clientv3.New(clientv3.Config{
		Endpoints:            strings.Split(*endpoints, ","),
		TLS:                  &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}},
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
	}))
	running, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	var calls sync.WaitGroup
	for ticks := time.Tick(time.Duration(float64(time.Second) / *rate)); running.Err() == nil; <-ticks {
		calls.Go(func() { call(etcd) })
	}
	calls.Wait()
}
