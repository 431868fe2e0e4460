// Command password is the Go program of tests/clients/passwords/README.md.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Args[2])))
	client := must(clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Args[1], ","),
		TLS:       &tls.Config{RootCAs: roots},
		Username:  os.Args[3],
		Password:  os.Args[4],
	}))
	ctx := context.Background()
	lease := must(client.Grant(ctx, 10)).ID
	must(client.Put(ctx, "alive", "", clientv3.WithLease(lease)))
	renewals := must(client.KeepAlive(ctx, lease))
	go func() {
		for range renewals {
		}
		log.Fatal("the lease is lost")
	}()
	for response := range client.Watch(ctx, "ping", clientv3.WithCreatedNotify()) {
		if response.Created {
			fmt.Println("ready")
		}
		for _, event := range response.Events {
			fmt.Printf("event %s\n", event.Kv.Value)
		}
	}
	log.Fatal("the watch has ended")
}
