package main

import (
	"context"
	"fmt"
	"log"
	"sync"
)

// history has the revisions of acknowledged writes and of events. No name is written twice.
type history struct {
	sync.Mutex
	written, seen                  map[string]int64
	attempts, lastWrite, lastEvent int64
}

func newHistory() *history {
	return &history{written: map[string]int64{}, seen: map[string]int64{}}
}

// write checks that a write gets a revision above all that any client knew when it began.
func (h *history) write(put func(name string) (int64, error)) error {
	h.Lock()
	h.attempts++
	name, known := fmt.Sprint(prefix, h.attempts), max(h.lastWrite, h.lastEvent)
	h.Unlock()
	revision, err := put(name)
	if err != nil {
		return err
	}
	if revision <= known {
		log.Fatalf("%s got revision %d after revision %d", name, revision, known)
	}
	h.Lock()
	defer h.Unlock()
	h.written[name], h.lastWrite = revision, max(h.lastWrite, revision)
	return nil
}

func (h *history) event(name string, revision int64) {
	h.Lock()
	defer h.Unlock()
	if revision <= h.lastEvent || h.seen[name] != 0 {
		log.Fatalf("event %d of %s is repeated or follows event %d", revision, name, h.lastEvent)
	}
	h.seen[name], h.lastEvent = revision, revision
}

func (h *history) allEventsArrived(context.Context) error {
	h.Lock()
	defer h.Unlock()
	if h.lastEvent < h.lastWrite {
		return fmt.Errorf("the watch is at revision %d of %d", h.lastEvent, h.lastWrite)
	}
	h.mustBeIn("watch", h.seen)
	return nil
}

func (h *history) mustBeIn(what string, found map[string]int64) {
	for name, revision := range h.written {
		if found[name] != revision {
			log.Fatalf("%s was written at revision %d, but the %s has %d", name, revision, what, found[name])
		}
	}
}
