package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The prefix of all keys of a Kubernetes API server.
const registry = "/registry/"

// newStore connects etcd's official client as the tenant's root. The API server is not root.
func newStore(ctx context.Context, dir string) *clientv3.Client {
	files := transport.TLSInfo{
		TrustedCAFile: filepath.Join(dir, "server-ca.crt"),
		CertFile:      filepath.Join(dir, "client.crt"),
		KeyFile:       filepath.Join(dir, "client.key"),
	}
	config, err := files.ClientConfig()
	must(err, "certificates of %s", dir)
	flags, err := os.ReadFile(filepath.Join(dir, "kube-apiserver.flags"))
	must(err, "flags of %s", dir)
	_, servers, _ := strings.Cut(string(flags), "--etcd-servers=")
	servers, _, _ = strings.Cut(servers, "\n")
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   strings.Split(servers, ","),
		TLS:         config,
		DialTimeout: 5 * time.Second,
		Context:     ctx,
	})
	must(err, "store of %s", dir)
	return client
}

// checkStore checks that the store has this tenant's widgets and no others.
func (t *tenant) checkStore(ctx context.Context) {
	answer, err := t.store.Get(ctx, registry, clientv3.WithPrefix())
	must(err, "%s: read the store", t.name)
	found := 0
	for _, row := range answer.Kvs {
		if !strings.Contains(string(row.Key), "/widgets/") {
			continue
		}
		found++
		if !strings.Contains(string(row.Value), `"owner":"`+t.name+`"`) {
			fail("%s: %s has the value %s", t.name, row.Key, row.Value)
		}
	}
	if found != widgets {
		fail("%s: the store has %d widgets, not %d", t.name, found, widgets)
	}
}

// waitCompacted waits until this tenant's API server has compacted a revision.
func (t *tenant) waitCompacted(ctx context.Context, revision int64) {
	t.eventually(ctx, "the revision is compacted", func() error {
		_, err := t.store.Get(ctx, registry, clientv3.WithRev(revision))
		if errors.Is(err, rpctypes.ErrCompacted) {
			return nil
		}
		return errors.New("it can still be read")
	})
}

// checkHistory checks that a revision can still be read, and watched from.
func (t *tenant) checkHistory(ctx context.Context, revision int64) {
	_, err := t.store.Get(ctx, registry, clientv3.WithRev(revision))
	must(err, "%s: read at revision %d", t.name, revision)
	ctx, cancel := context.WithTimeout(ctx, deliveryTimeout)
	defer cancel()
	since := clientv3.WithRev(revision)
	answer := <-t.store.Watch(ctx, registry, clientv3.WithPrefix(), since)
	must(answer.Err(), "%s: watch from revision %d", t.name, revision)
	if len(answer.Events) == 0 {
		fail("%s: no events since revision %d", t.name, revision)
	}
}
