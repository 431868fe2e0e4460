package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
)

const (
	// The number of objects of each tenant.
	widgets = 200
	// The number of objects in one page of a list.
	pageSize = 30
	// How often a condition is checked that nobody announces.
	pollInterval = 100 * time.Millisecond
)

// tenant has one client of the tenant's Kubernetes API server, and one of its store.
type tenant struct {
	name string
	// The directory of its files.
	dir         string
	definitions dynamic.ResourceInterface
	widgets     dynamic.ResourceInterface
	store       *clientv3.Client
}

// newTenant is for the files that `holdfastctl tenant create NAME --out dir` has written.
func newTenant(dir, server string, access rest.TLSClientConfig) *tenant {
	// A negative QPS switches off the client's own rate limit of 5 requests per second.
	client, err := dynamic.NewForConfig(&rest.Config{Host: server, TLSClientConfig: access, QPS: -1})
	must(err, "client of %s", server)
	resource := func(group, name string) dynamic.ResourceInterface {
		return client.Resource(schema.GroupVersionResource{Group: group, Version: "v1", Resource: name})
	}
	return &tenant{
		name:        filepath.Base(dir),
		dir:         dir,
		definitions: resource("apiextensions.k8s.io", "customresourcedefinitions"),
		widgets:     resource("example.com", "widgets"),
	}
}

// defineWidgets waits for the API server, and adds a resource to it.
func (t *tenant) defineWidgets(ctx context.Context) {
	field := func(kind string) any { return map[string]any{"type": kind} }
	object := func(fields map[string]any) map[string]any {
		return map[string]any{"type": "object", "properties": fields}
	}
	spec := object(map[string]any{"owner": field("string"), "change": field("integer")})
	definition := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "apiextensions.k8s.io/v1",
		"kind":       "CustomResourceDefinition",
		"metadata":   map[string]any{"name": "widgets.example.com"},
		"spec": map[string]any{
			"group": "example.com",
			"scope": "Cluster",
			"names": map[string]any{"plural": "widgets", "singular": "widget", "kind": "Widget"},
			"versions": []any{map[string]any{
				"name":    "v1",
				"served":  true,
				"storage": true,
				"schema":  map[string]any{"openAPIV3Schema": object(map[string]any{"spec": spec})},
			}},
		},
	}}
	t.eventually(ctx, "the API server serves", func() error {
		_, err := t.definitions.Create(ctx, definition, metav1.CreateOptions{})
		if apierrors.IsAlreadyExists(err) {
			// An earlier attempt has succeeded without an answer.
			return nil
		}
		return err
	})
	t.eventually(ctx, "widgets are served", func() error {
		_, err := t.widgets.List(ctx, metav1.ListOptions{})
		return err
	})
}

func widgetName(number int) string {
	return fmt.Sprintf("widget-%03d", number)
}

func (t *tenant) createWidgets(ctx context.Context) {
	for number := range widgets {
		widget := &unstructured.Unstructured{Object: map[string]any{
			"apiVersion": "example.com/v1",
			"kind":       "Widget",
			"metadata":   map[string]any{"name": widgetName(number)},
			"spec":       map[string]any{"owner": t.name, "change": int64(0)},
		}}
		_, err := t.widgets.Create(ctx, widget, metav1.CreateOptions{})
		must(err, "%s: create %s", t.name, widget.GetName())
	}
}

// updateWidgets changes each object once. It tries again while the store restarts: an object that
// already has this change is not written.
func (t *tenant) updateWidgets(ctx context.Context, change int64) {
	for number := range widgets {
		t.eventually(ctx, "a widget is updated", func() error {
			widget, err := t.widgets.Get(ctx, widgetName(number), metav1.GetOptions{})
			if err != nil {
				return err
			}
			t.checkOwner(widget)
			return t.update(ctx, widget, change)
		})
	}
}

// update changes the object if it still has the resource version of `widget`.
func (t *tenant) update(ctx context.Context, widget *unstructured.Unstructured, change int64) error {
	changed := widget.DeepCopy()
	must(unstructured.SetNestedField(changed.Object, change, "spec", "change"), "change a widget")
	_, err := t.widgets.Update(ctx, changed, metav1.UpdateOptions{})
	return err
}

func (t *tenant) deleteWidgets(ctx context.Context) {
	err := t.widgets.DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{})
	must(err, "%s: delete all widgets", t.name)
}

// conflicts checks that an update needs the current resource version of this tenant's object.
func conflicts(ctx context.Context, t, other *tenant) {
	old, err := t.widgets.Get(ctx, widgetName(0), metav1.GetOptions{})
	must(err, "%s: get a widget", t.name)
	must(t.update(ctx, old, 2), "%s: update a widget", t.name)
	foreign, err := other.widgets.Get(ctx, widgetName(0), metav1.GetOptions{})
	must(err, "%s: get a widget", other.name)
	for _, version := range []string{old.GetResourceVersion(), foreign.GetResourceVersion()} {
		stale := old.DeepCopy()
		stale.SetResourceVersion(version)
		if err := t.update(ctx, stale, 3); !apierrors.IsConflict(err) {
			fail("%s: update with resource version %s: expected a conflict, not %v", t.name, version, err)
		}
	}
}

func (t *tenant) checkOwner(widget *unstructured.Unstructured) {
	owner, _, err := unstructured.NestedString(widget.Object, "spec", "owner")
	must(err, "%s: read %s", t.name, widget.GetName())
	if owner != t.name {
		fail("%s: %s belongs to %q", t.name, widget.GetName(), owner)
	}
}

// eventually repeats a step until it succeeds.
func (t *tenant) eventually(ctx context.Context, what string, step func() error) {
	for {
		err := step()
		if err == nil {
			return
		}
		select {
		case <-ctx.Done():
			fail("%s: %s: not in time: %v", t.name, what, err)
		case <-time.After(pollInterval):
		}
	}
}
