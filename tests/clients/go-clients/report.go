package main

import (
	"encoding/json"
	"fmt"
	"io"
	"sync"
	"time"
)

// Maximum number of faults described in the report. All are counted.
const maxWrongs = 50

// report contains the combined results of all clients.
type report struct {
	// The last acknowledged number of each key.
	written sync.Map
	// Protects the fields below.
	mu          sync.Mutex
	lastWrite   time.Time
	Clients     int `json:"clients"`
	Watches     int `json:"watches"`
	Events      int `json:"events"`
	Writes      int `json:"writes"`
	Reads       int `json:"reads"`
	KeepAlives  int `json:"keep_alives"`
	WrongsCount int `json:"wrongs_count"`
	// Longest time without an acknowledged write of any client.
	LongestWriteGap float64 `json:"longest_write_gap_seconds"`
	// Longest duration of a call, including all attempts.
	LongestCall float64 `json:"longest_call_seconds"`
	// Longest time between two renewals of a lease.
	LongestKeepAliveGap float64 `json:"longest_keep_alive_gap_seconds"`
	// Longest time until all clients were served again after a maintenance operation.
	LongestRecovery float64 `json:"longest_recovery_seconds"`
	// Failed attempts that were retried, by error.
	Retried map[string]int `json:"retried"`
	Wrongs  []string       `json:"wrongs"`
}

func newReport() *report {
	return &report{Retried: map[string]int{}, Wrongs: []string{}}
}

// update changes the report while holding its lock.
func (r *report) update(change func(*report)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(r)
}

// wrong records a fault with its time, to find it in the server logs.
func (r *report) wrong(format string, values ...any) {
	at := time.Now().UTC().Format("15:04:05.000")
	r.update(func(r *report) {
		r.WrongsCount++
		if len(r.Wrongs) < maxWrongs {
			r.Wrongs = append(r.Wrongs, at+" "+fmt.Sprintf(format, values...))
		}
	})
}

// wrote counts an acknowledged write.
func (r *report) wrote() {
	r.update(func(r *report) {
		now := time.Now()
		if !r.lastWrite.IsZero() {
			r.LongestWriteGap = max(r.LongestWriteGap, now.Sub(r.lastWrite).Seconds())
		}
		r.lastWrite = now
		r.Writes++
	})
}

// retried counts a failed attempt.
func (r *report) retried(what string, err error) {
	text := fmt.Sprintf("%s: %.90s", what, err)
	r.update(func(r *report) { r.Retried[text]++ })
}

// failedAttempts returns the number of failed attempts so far.
func (r *report) failedAttempts() (sum int) {
	r.update(func(r *report) {
		for _, count := range r.Retried {
			sum += count
		}
	})
	return sum
}

// print writes the report as one line of JSON and returns whether there were no faults.
func (r *report) print(to io.Writer) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := json.NewEncoder(to).Encode(r); err != nil {
		return false
	}
	return r.WrongsCount == 0
}
