package main

import (
	"fmt"
	"time"
)

// audit compares a program's record with the ledger. Deliveries after the deadline do not count.
type audit func(l *ledger, deadline time.Time, result *outcome)

func (o *outcome) addProblem(count int, what string) {
	if count == 0 {
		return
	}
	if o.Problem != "" {
		o.Problem += ", "
	}
	o.Problem += fmt.Sprintf("%d %s", count, what)
}

func isStored(s success, stored []string) bool {
	return s.seq >= 1 && s.seq <= uint64(len(stored)) && stored[s.seq-1] == s.payload
}

// atLeastOnce requires that every stored message was delivered, and nothing else.
func (r *record) atLeastOnce(stream string) audit {
	return func(l *ledger, deadline time.Time, result *outcome) {
		history := r.history()
		stored := l.read(stream)
		deliveries := make([]int, len(stored))
		var delay time.Duration
		var missing, repeated, unknown int
		for _, s := range history {
			if !isStored(s, stored) {
				unknown++
			} else if s.at.Before(deadline) {
				if deliveries[s.seq-1]++; deliveries[s.seq-1] == 1 {
					delay = max(delay, s.at.Sub(publishedAt(s.payload)))
				}
			}
		}
		for i, count := range deliveries {
			if count == 0 && stored[i] != "" {
				missing++
			} else if count > 1 {
				repeated++
			}
		}
		result.Delay, result.Repeated = new(delay.Seconds()), &repeated
		result.addProblem(missing, "stored but not delivered")
		result.addProblem(unknown, "delivered but not stored at that sequence")
	}
}

func (r *record) onceInOrder(stream string) audit {
	return func(l *ledger, deadline time.Time, result *outcome) {
		r.atLeastOnce(stream)(l, deadline, result)
		history, backwards := r.history(), 0
		for i := 1; i < len(history); i++ {
			if history[i].seq < history[i-1].seq {
				backwards++
			}
		}
		result.addProblem(*result.Repeated, "delivered twice")
		result.addProblem(backwards, "delivered out of order")
	}
}

// storedOnce requires that every acknowledged message is at its sequence, and that no message is stored twice.
func (r *record) storedOnce(stream string) audit {
	return func(l *ledger, _ time.Time, result *outcome) {
		stored := l.read(stream)
		var lost, repeated int
		for _, s := range r.history() {
			if !isStored(s, stored) {
				lost++
			}
		}
		copies := map[string]int{}
		for _, payload := range stored {
			if copies[payload]++; copies[payload] == 2 && payload != "" {
				repeated++
			}
		}
		result.addProblem(lost, "acknowledged but not stored at that sequence")
		result.addProblem(repeated, "stored twice")
	}
}
