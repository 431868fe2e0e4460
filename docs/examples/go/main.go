// Put, compare-and-swap, watch and lock, with etcd's Go client.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const key = "/stock/apples"

func main() {
	tlsConfig, err := transport.TLSInfo{
		TrustedCAFile: os.Getenv("ETCDCTL_CACERT"),
		CertFile:      os.Getenv("ETCDCTL_CERT"),
		KeyFile:       os.Getenv("ETCDCTL_KEY"),
	}.ClientConfig()
	check(err)
	endpoints := strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: tlsConfig})
	check(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	put, err := client.Put(ctx, key, "10")
	check(err)
	revision := put.Header.Revision

	// Write only if the key is unchanged since the put. So the second attempt fails.
	unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", revision)
	for range 2 {
		txn, err := client.Txn(ctx).If(unchanged).Then(clientv3.OpPut(key, "9")).Commit()
		check(err)
		fmt.Println("swapped:", txn.Succeeded)
	}

	// A watch from a revision also gets the changes that were made before the call.
	response := <-client.Watch(ctx, key, clientv3.WithRev(revision+1))
	check(ctx.Err())
	check(response.Err())
	for _, event := range response.Events {
		fmt.Printf("changed to: %s\n", event.Kv.Value)
	}

	// The session renews a lease. If this process dies, the lease expires and frees the lock.
	session, err := concurrency.NewSession(client)
	check(err)
	defer session.Close()
	lock := concurrency.NewMutex(session, "/locks/restock")
	check(lock.Lock(ctx))
	txn, err := client.Txn(ctx).If(lock.IsOwner()).Then(clientv3.OpPut(key, "20")).Commit()
	check(err)
	fmt.Println("written under the lock:", txn.Succeeded)
	check(lock.Unlock(ctx))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
