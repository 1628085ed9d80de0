package main

import (
	"context"
	"encoding/json"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// disturbance is what the bystander saw between two lines on its standard input.
type disturbance struct {
	LongestMs float64 `json:"longest_ms"`
	// The longest wait without the time for which the hypervisor stopped the machine.
	LongestNetMs float64 `json:"longest_net_ms"`
	Publishes    int     `json:"publishes"`
	Failures     int     `json:"failures"`
	Elections    int     `json:"elections"`
}

// stolenMs is the steal time since boot, averaged over the CPUs.
func stolenMs() float64 {
	const stealColumn, msPerTick = 8, 10
	stat := string(must(os.ReadFile("/proc/stat")))
	total, _, _ := strings.Cut(stat, "\n")
	ticks := must(strconv.ParseFloat(strings.Fields(total)[stealColumn], 64))
	return ticks * msPerTick / float64(strings.Count(stat, "\ncpu"))
}

// bystander publishes to a stream of its own through each node in turn. It is a separate process, so that the garbage
// collector of the scenario under test does not delay it.
func bystander(b *bench) {
	b.createStream(b.streamConfig("bystander"))
	// Held during each publish, so that a report includes the one in flight.
	var lock sync.Mutex
	var seen disturbance
	must(b.nc.Subscribe("$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED.>", func(*nats.Msg) {
		lock.Lock()
		defer lock.Unlock()
		seen.Elections++
	}))
	var nodes []jetstream.JetStream
	for _, url := range b.urls {
		nodes = append(nodes, must(jetstream.New(must(nats.Connect(url)))))
	}
	go func() {
		for i := 0; ; i++ {
			time.Sleep(2 * time.Millisecond)
			lock.Lock()
			stolen, started := stolenMs(), time.Now()
			// The SDK's default timeout applies to a context without a deadline.
			_, err := nodes[i%len(nodes)].Publish(context.Background(), "bystander.x", b.payload(messageSize))
			waited := time.Since(started).Seconds() * 1000
			seen.LongestMs = max(seen.LongestMs, waited)
			seen.LongestNetMs = max(seen.LongestNetMs, waited-(stolenMs()-stolen))
			seen.Publishes++
			if err != nil {
				seen.Failures++
			}
			lock.Unlock()
		}
	}()
	for {
		if _, err := b.script.ReadString('\n'); err != nil {
			return
		}
		lock.Lock()
		check(json.NewEncoder(os.Stdout).Encode(seen))
		seen = disturbance{}
		lock.Unlock()
	}
}
