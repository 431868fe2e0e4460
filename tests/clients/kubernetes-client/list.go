package main

import (
	"context"
	"fmt"
	"strconv"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// page is the first page of a list, with which the others can be read later.
type page struct {
	seen int
	next string
	// The store's revision that all pages show.
	revision int64
}

func (t *tenant) firstPage(ctx context.Context) page {
	list, err := t.widgets.List(ctx, metav1.ListOptions{Limit: pageSize})
	must(err, "%s: list the first widgets", t.name)
	for index := range list.Items {
		t.checkOwner(&list.Items[index])
	}
	revision, err := strconv.ParseInt(list.GetResourceVersion(), 10, 64)
	must(err, "%s: resource version of a list", t.name)
	if len(list.Items) != pageSize || list.GetContinue() == "" {
		fail("%s: the first page has %d widgets, not %d", t.name, len(list.Items), pageSize)
	}
	return page{seen: len(list.Items), next: list.GetContinue(), revision: revision}
}

// readOn reads the other pages, and checks that the list is complete.
func (t *tenant) readOn(ctx context.Context, from page) {
	for from.next != "" {
		options := metav1.ListOptions{Limit: pageSize, Continue: from.next}
		list, err := t.widgets.List(ctx, options)
		must(err, "%s: list after %d widgets", t.name, from.seen)
		for index := range list.Items {
			t.checkOwner(&list.Items[index])
		}
		from.seen += len(list.Items)
		from.next = list.GetContinue()
	}
	if from.seen != widgets {
		fail("%s: listed %d widgets, not %d", t.name, from.seen, widgets)
	}
}

// expectExpired waits until the next page is refused with the status 410 Gone, because its revision
// was compacted.
func (t *tenant) expectExpired(ctx context.Context, from page) {
	t.eventually(ctx, "a page expires", func() error {
		options := metav1.ListOptions{Limit: pageSize, Continue: from.next}
		_, err := t.widgets.List(ctx, options)
		if apierrors.IsResourceExpired(err) {
			return nil
		}
		return fmt.Errorf("expected 410 Gone, not %w", err)
	})
}
