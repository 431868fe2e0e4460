package main

import (
	"context"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
)

// migrate changes objects before, during and after a move of the API server's store. An informer
// must see each change once, and never list again.
func migrate(ctx context.Context, t *tenant) {
	t.defineWidgets(ctx)
	t.createWidgets(ctx)
	var lists, updates atomic.Int64
	source := &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
			lists.Add(1)
			return t.widgets.List(ctx, options)
		},
		WatchFuncWithContext: func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
			if options.SendInitialEvents != nil && *options.SendInitialEvents {
				lists.Add(1)
			}
			return t.widgets.Watch(ctx, options)
		},
	}
	informer := cache.NewSharedInformer(source, &unstructured.Unstructured{}, 0)
	_, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		UpdateFunc: func(_, _ any) { updates.Add(1) },
	})
	must(err, "add a handler")
	must(informer.SetWatchErrorHandler(func(_ *cache.Reflector, err error) {
		fail("the informer's watch failed: %v", err)
	}), "add an error handler")
	go informer.RunWithContext(ctx)
	if !cache.WaitForCacheSync(ctx.Done(), informer.HasSynced) {
		fail("the informer did not start")
	}
	first := lists.Load()

	pause("the migration may start")
	t.updateWidgets(ctx, 1)
	pause("the store may move")
	t.updateWidgets(ctx, 2)
	t.updateWidgets(ctx, 3)
	for deadline := time.Now().Add(deliveryTimeout); updates.Load() < 3*widgets && time.Now().Before(deadline); {
		time.Sleep(pollInterval)
	}
	if updates.Load() != 3*widgets || lists.Load() != first {
		fail("%d updates instead of %d, and %d further lists", updates.Load(), 3*widgets, lists.Load()-first)
	}
}
