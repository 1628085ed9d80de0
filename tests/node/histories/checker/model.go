package main

import (
	"fmt"
	"math"
	"time"

	"github.com/anishathalye/porcupine"
)

type kind string

const (
	put    kind = "put"
	create kind = "create"
	update kind = "update"
	read   kind = "read"
)

type outcome string

const (
	succeeded outcome = "succeeded"
	// The server rejected a create or an update because the key had another revision.
	conflict outcome = "conflict"
	// The write may have taken effect, or may do so at any later time.
	indeterminate outcome = "indeterminate"
	// The operation had no effect and says nothing about the key.
	failed outcome = "failed"
)

// An operation is one request and its reply, as a client saw them.
type operation struct {
	client, node int
	bucket, key  string
	kind         kind
	// What a write sent, which is unique, or what a read returned. Empty for an absent key.
	value string
	// The revision that an update requires. It is one that the client has seen before.
	expected   uint64
	outcome    outcome
	revision   uint64
	start, end time.Duration
}

// A register is the state of one key.
type register struct {
	value    string
	revision uint64
	// An indeterminate write stored the value, and nobody has read it yet. Its revision is above `revision`.
	unseen bool
}

func (r register) admits(op operation) bool {
	return op.kind == put || !r.unseen && r.revision == op.expected
}

func step(r register, op operation) (bool, register) {
	switch {
	case op.kind == read && r.unseen:
		return op.value == r.value && op.revision > r.revision, register{op.value, op.revision, false}
	case op.kind == read:
		return op.value == r.value && op.revision == r.revision, r
	case op.outcome == succeeded:
		return r.admits(op) && op.revision > r.revision, register{op.value, op.revision, false}
	case op.outcome == conflict:
		return !r.admits(op), r
	case r.admits(op):
		return true, register{op.value, r.revision, true}
	default:
		return true, r
	}
}

var model = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, _ any) (bool, any) { return step(state.(register), input.(operation)) },
	DescribeOperation: func(input, _ any) string {
		op := input.(operation)
		return fmt.Sprintf("n%d %s %q expecting %d: %s at %d", op.node+1, op.kind, op.value, op.expected, op.outcome, op.revision)
	},
}

// judge decides whether the operations on one key are linearizable.
func judge(ops []operation) (porcupine.CheckResult, porcupine.LinearizationInfo) {
	var history []porcupine.Operation
	for _, op := range ops {
		end := int64(op.end)
		switch op.outcome {
		case failed:
			continue
		case indeterminate:
			// It never returns. If it had no effect, it can be ordered after everything else.
			end = math.MaxInt64
		}
		history = append(history, porcupine.Operation{ClientId: op.client, Input: op, Call: int64(op.start), Return: end})
	}
	return porcupine.CheckOperationsVerbose(model, history, time.Minute)
}
