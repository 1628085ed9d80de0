package main

import (
	"fmt"
	"sync"
	"time"
)

// A program is steady if it had no pause above promptPause in the last steadyPeriod.
const (
	promptPause  = time.Second
	steadyPeriod = 2 * time.Second
)

// success is a delivery, an acknowledged publish or a read. A read has only its time.
type success struct {
	at      time.Time
	seq     uint64
	payload string
}

type failure struct {
	at   time.Time
	text string
}

// record is what one program saw.
type record struct {
	// Nil for a program that checks each read itself.
	audit audit

	mutex     sync.Mutex
	successes []success
	// Errors are returned to the application. Notices go to a handler, and the SDK continues by itself.
	errors, notices []failure
	wrongReads      int
}

// outcome is a program's part of the report. Times are in seconds.
type outcome struct {
	Pause float64 `json:"pause"`
	// Whether the longest pause had not ended when the fault did.
	Stalled bool           `json:"stalled"`
	Errors  map[string]int `json:"errors"`
	Notices map[string]int `json:"notices"`
	// For consumers: the longest time from a publish to its first delivery, and the messages delivered more than once.
	Delay    *float64 `json:"delay"`
	Repeated *int     `json:"repeated"`
	// Empty if the audit passed.
	Problem string `json:"problem"`
}

func (r *record) succeedWith(seq uint64, payload []byte) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.successes = append(r.successes, success{time.Now(), seq, string(payload)})
}

func (r *record) succeedReading(isCorrect bool) {
	r.succeedWith(0, nil)
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if !isCorrect {
		r.wrongReads++
	}
}

func (r *record) fail(err error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.errors = append(r.errors, failure{time.Now(), err.Error()})
}

func (r *record) notice(err error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.notices = append(r.notices, failure{time.Now(), err.Error()})
}

// history returns the successes so far. They are only appended to, so the caller needs no lock.
func (r *record) history() []success {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.successes
}

func (r *record) longestPause(from, to time.Time) (pause time.Duration, isLast bool) {
	for _, s := range r.history() {
		if s.at.After(from) && s.at.Before(to) {
			pause, from = max(pause, s.at.Sub(from)), s.at
		}
	}
	return max(pause, to.Sub(from)), to.Sub(from) > pause
}

func (r *record) isSteady() bool {
	now := time.Now()
	pause, _ := r.longestPause(now.Add(-steadyPeriod), now)
	return pause <= promptPause
}

// outcome counts errors after the fault too, because a request that it cost may time out later.
func (r *record) outcome(began, ended time.Time) outcome {
	pause, isLast := r.longestPause(began, ended)
	result := outcome{Pause: pause.Seconds(), Stalled: isLast && pause > promptPause}
	r.mutex.Lock()
	defer r.mutex.Unlock()
	result.Errors, result.Notices = countSince(began, r.errors), countSince(began, r.notices)
	if r.wrongReads > 0 {
		result.Problem = fmt.Sprintf("%d reads returned wrong data", r.wrongReads)
	}
	return result
}

func countSince(began time.Time, failures []failure) map[string]int {
	counts := map[string]int{}
	for _, f := range failures {
		if f.at.After(began) {
			counts[f.text]++
		}
	}
	return counts
}
