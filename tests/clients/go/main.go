// The checks of docs/reference/clients.md, "HTTP/2 libraries and proxies", with etcd's Go client.
// It is built twice: with go.mod for the newest gRPC, and with v3.5.0.mod. The argument is the
// server's URL.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	largeKeys = 8
	calls     = 200
)

var large = strings.Repeat("v", 1<<20)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func check(holds bool, what string) {
	if !holds {
		log.Panicf("wrong: %s", what)
	}
}

func together(call func()) {
	var group sync.WaitGroup
	for range calls {
		group.Go(call)
	}
	group.Wait()
}

func putAndGet(ctx context.Context, client *clientv3.Client) {
	must(client.Put(ctx, "key", "value"))
	together(func() {
		check(string(must(client.Get(ctx, "key")).Kvs[0].Value) == "value", "the value")
	})
}

func largeRange(ctx context.Context, client *clientv3.Client) {
	for n := range largeKeys {
		must(client.Put(ctx, fmt.Sprint("large/", n), large))
	}
	found := must(client.Get(ctx, "large/", clientv3.WithPrefix())).Kvs
	check(len(found) == largeKeys, "the number of keys")
	for _, kv := range found {
		check(string(kv.Value) == large, "a large value")
	}
}

func refusal(ctx context.Context, client *clientv3.Client) {
	_, err := client.Get(ctx, "key", clientv3.WithRev(1<<40))
	check(errors.Is(err, rpctypes.ErrFutureRev), fmt.Sprint("the error ", err))
}

// watch returns a function that writes the key and waits for the event.
func watch(ctx context.Context, client *clientv3.Client) func(value string) {
	events := clientv3.NewWatcher(client).Watch(ctx, "watched", clientv3.WithCreatedNotify())
	check((<-events).Created, "the watch's first response")
	return func(value string) {
		must(client.Put(ctx, "watched", value))
		got := (<-events).Events
		check(len(got) == 1 && string(got[0].Kv.Value) == value, "the event")
	}
}

func events(ctx context.Context, client *clientv3.Client) {
	expect := watch(ctx, client)
	for _, value := range []string{"first", large, "last"} {
		expect(value)
	}
}

func keepAlive(ctx context.Context, client *clientv3.Client) {
	renewals := must(client.KeepAlive(ctx, must(client.Grant(ctx, 5)).ID))
	for range 2 {
		renewal := <-renewals
		check(renewal != nil && renewal.TTL == 5, "the renewal")
	}
}

func cancellation(ctx context.Context, client *clientv3.Client) {
	expect := watch(ctx, client)
	canceled, cancel := context.WithCancel(ctx)
	defer cancel()
	watch(canceled, client)
	// The first response cancels the others, which are then in every state.
	together(func() {
		_, err := client.Get(canceled, "large/0")
		check(err == nil || canceled.Err() != nil, fmt.Sprint("the error ", err))
		cancel()
	})
	expect("after")
	largeRange(ctx, client)
}

func main() {
	client := must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:], Logger: zap.NewNop()}))
	checks := []func(context.Context, *clientv3.Client){
		putAndGet, largeRange, refusal, events, keepAlive, cancellation,
	}
	for _, run := range checks {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		run(ctx, client)
		cancel()
	}
	fmt.Println(len(checks), "passed")
}
