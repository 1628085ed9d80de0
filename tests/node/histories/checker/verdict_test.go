package main

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func wrote(kind kind, value string, expected, revision uint64) operation {
	return operation{kind: kind, value: value, expected: expected, outcome: succeeded, revision: revision}
}

func tried(kind kind, value string, expected uint64, outcome outcome) operation {
	return operation{kind: kind, value: value, expected: expected, outcome: outcome}
}

func saw(value string, revision uint64) operation {
	return wrote(read, value, 0, revision)
}

func inTurn(ops ...operation) []operation {
	for i := range ops {
		ops[i].start, ops[i].end = time.Duration(2*i), time.Duration(2*i+1)
	}
	return ops
}

// atOnce leaves all times at zero, so the operations overlap.
func atOnce(ops ...operation) []operation {
	return ops
}

var (
	a, b    = wrote(put, "a", 0, 1), wrote(put, "b", 0, 2)
	unknown = tried(put, "u", 0, indeterminate)
)

func TestAnomaliesAreRejected(t *testing.T) {
	for name, history := range map[string][]operation{
		"a stale read":                     inTurn(a, b, saw("a", 1)),
		"a lost write":                     inTurn(a, saw("", 0)),
		"a write that an update overlooks": inTurn(a, b, wrote(update, "c", 1, 3)),
		"two successful creates":           atOnce(wrote(create, "a", 0, 1), wrote(create, "b", 0, 2)),
		"two updates of one revision":      atOnce(a, wrote(update, "b", 1, 2), wrote(update, "c", 1, 3)),
		"a conflict without a cause":       inTurn(a, tried(update, "b", 1, conflict)),
		"a revision that goes back":        inTurn(b, a),
		"a value at another revision":      inTurn(a, saw("a", 2)),
		"a failed write that is read":      inTurn(tried(put, "a", 0, failed), saw("a", 1)),
		"a timed-out write that is undone": inTurn(a, unknown, saw("u", 2), saw("a", 1)),
		"a timed-out write applied twice":  inTurn(unknown, saw("u", 1), b, saw("u", 3)),
		"a timed-out create that replaces": inTurn(a, tried(create, "u", 0, indeterminate), saw("u", 2)),
	} {
		if found := violations(history, t.TempDir()); len(found) != 1 || !strings.Contains(found[0], "not linearizable") {
			t.Errorf("%s: %q", name, found)
		}
	}
}

func TestLinearizableHistoriesAreAccepted(t *testing.T) {
	for name, history := range map[string][]operation{
		"reads during a write":              atOnce(a, saw("a", 1), saw("", 0)),
		"one of two creates":                atOnce(tried(create, "b", 0, conflict), wrote(create, "a", 0, 1)),
		"a timed-out write without effect":  inTurn(a, unknown, saw("a", 1), wrote(update, "b", 1, 2)),
		"a timed-out write that comes late": inTurn(unknown, a, saw("a", 1), saw("u", 5), wrote(update, "b", 5, 6)),
		"a conflict with a timed-out write": inTurn(a, unknown, tried(update, "b", 1, conflict)),
	} {
		if found := violations(history, t.TempDir()); found != nil {
			t.Errorf("%s: %q", name, found)
		}
	}
}

func TestTooFewSuccessesAreRejected(t *testing.T) {
	all := atOnce(a, wrote(create, "b", 0, 2), wrote(update, "c", 2, 3), saw("c", 3))
	if found := shortfalls(all, []string{""}, 1, 1); found != nil {
		t.Errorf("every kind succeeded: %q", found)
	}
	if shortfalls(append(atOnce(unknown), all[1:]...), []string{""}, 1, 1) == nil {
		t.Error("no put succeeded")
	}
	if shortfalls(all, []string{""}, 2, 1) == nil {
		t.Error("nothing succeeded through the second node")
	}
}

func TestOnlyADefiniteAnswerSettlesAWrite(t *testing.T) {
	for err, wanted := range map[error]outcome{
		context.DeadlineExceeded:                                indeterminate,
		&jetstream.APIError{ErrorCode: 10008}:                   indeterminate,
		fmt.Errorf("%w", &jetstream.APIError{ErrorCode: 10071}): conflict,
		jetstream.ErrNoStreamResponse:                           failed,
	} {
		if found := classify(update, err); found != wanted {
			t.Errorf("%v: %s, not %s", err, found, wanted)
		}
	}
}
