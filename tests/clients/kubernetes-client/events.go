package main

import (
	"context"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
	watchtools "k8s.io/client-go/tools/watch"
)

// Timeout for events of changes that have been acknowledged.
const deliveryTimeout = time.Minute

// events counts what a watch has delivered, by type.
type events struct {
	tenant *tenant
	mu     sync.Mutex
	counts map[watch.EventType]int
}

// watchWidgets follows all changes from now on. Interrupted watches go on after the last event, as
// those of Kubernetes' controllers. The program ends if that is refused, such as with 410 Gone.
func (t *tenant) watchWidgets(ctx context.Context) *events {
	list, err := t.widgets.List(ctx, metav1.ListOptions{})
	must(err, "%s: list before a watch", t.name)
	open := func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
		return t.widgets.Watch(ctx, options)
	}
	source := &cache.ListWatch{WatchFuncWithContext: open}
	watcher, err := watchtools.NewRetryWatcherWithContext(ctx, list.GetResourceVersion(), source)
	must(err, "%s: watch", t.name)
	events := &events{tenant: t, counts: map[watch.EventType]int{}}
	go events.follow(watcher)
	return events
}

func (e *events) follow(watcher *watchtools.RetryWatcher) {
	for event := range watcher.ResultChan() {
		widget, isWidget := event.Object.(*unstructured.Unstructured)
		if event.Type == watch.Error || !isWidget {
			fail("%s: the watch failed: %v", e.tenant.name, event.Object)
		}
		e.tenant.checkOwner(widget)
		e.mu.Lock()
		e.counts[event.Type]++
		e.mu.Unlock()
	}
	fail("%s: the watch ended", e.tenant.name)
}

func (e *events) count(kind watch.EventType) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.counts[kind]
}

// wait waits until so many events of this type were delivered.
func (e *events) wait(kind watch.EventType, expected int) {
	for deadline := time.Now().Add(deliveryTimeout); e.count(kind) < expected; {
		if time.Now().After(deadline) {
			fail("%s: %d events %s, not %d", e.tenant.name, e.count(kind), kind, expected)
		}
		time.Sleep(pollInterval)
	}
}

// expectOnly checks that there were no other events than these.
func (e *events) expectOnly(kind watch.EventType, expected int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.counts) != 1 || e.counts[kind] != expected {
		fail("%s: events %v, not %d of type %s", e.tenant.name, e.counts, expected, kind)
	}
}
