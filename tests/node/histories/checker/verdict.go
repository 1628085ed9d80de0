package main

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/anishathalye/porcupine"
)

// violations judges each key by itself. It writes the history of a key that fails to the directory, as text and as a page.
func violations(history []operation, directory string) (problems []string) {
	keys := map[string][]operation{}
	for _, op := range history {
		keys[op.bucket+"."+op.key] = append(keys[op.bucket+"."+op.key], op)
	}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		ops := keys[key]
		result, info := judge(ops)
		if result == porcupine.Ok {
			continue
		}
		slices.SortFunc(ops, func(a, b operation) int { return cmp.Compare(a.start, b.start) })
		var text strings.Builder
		for _, op := range ops {
			fmt.Fprintf(&text, "%.6f %.6f %s\n", op.start.Seconds(), op.end.Seconds(), model.DescribeOperation(op, nil))
		}
		path := filepath.Join(directory, key)
		must(os.WriteFile(path+".txt", []byte(text.String()), 0o644))
		must(porcupine.VisualizePath(model, info, path+".html"))
		verdict := "is not linearizable"
		if result == porcupine.Unknown {
			verdict = "could not be judged in time"
		}
		problems = append(problems, fmt.Sprintf("%s %s: see %s.txt and .html", key, verdict, path))
	}
	return problems
}

// shortfalls requires successes of every kind and reads through every node, because an empty history is linearizable.
func shortfalls(history []operation, buckets []string, nodes, least int) (problems []string) {
	for _, bucket := range buckets {
		byKind, byNode := map[kind]int{}, map[int]int{}
		for _, op := range history {
			if op.bucket == bucket && op.outcome == succeeded {
				byKind[op.kind]++
				if op.kind == read {
					byNode[op.node]++
				}
			}
		}
		for _, kind := range []kind{put, create, update, read} {
			if byKind[kind] < least {
				problems = append(problems, fmt.Sprintf("%s: only %d %ss succeeded", bucket, byKind[kind], kind))
			}
		}
		for node := range nodes {
			if byNode[node] < least {
				problems = append(problems, fmt.Sprintf("%s: only %d reads succeeded through n%d", bucket, byNode[node], node+1))
			}
		}
	}
	return problems
}
