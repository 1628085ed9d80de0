package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// What the workloads of apps.py share.

const (
	stepDuration = 4 * time.Second // at scale 1
	clientWindow = 500             // publishes that one client keeps in flight
	streamBytes  = 256 << 20       // at scale 1
)

// client is one connection of an application. Only one goroutine may use its random numbers.
type client struct {
	id     int
	nc     *nats.Conn
	js     jetstream.JetStream
	random *rand.Rand
	noise  []byte
}

// clients connects to each node in turn.
func (b *bench) clients(count int) []*client {
	// Generating each payload would take the cores from the servers.
	noise := b.payload(64 << 20)
	clients := make([]*client, count)
	for id := range clients {
		nc := b.dial(b.urls[id%len(b.urls)])
		clients[id] = &client{id, nc, must(jetstream.New(nc)), rand.New(rand.NewPCG(b.random.Uint64(), 0)), noise}
	}
	return clients
}

// payload returns random bytes, which the caller must not change.
func (c *client) payload(size int) []byte {
	return c.noise[c.random.IntN(len(c.noise)-size):][:size]
}

func pick[T any](c *client, values []T) T {
	return values[c.random.IntN(len(values))]
}

func numbered(format string, count int) []string {
	names := make([]string, count)
	for i := range names {
		names[i] = fmt.Sprintf(format, i)
	}
	return names
}

// orders returns distinct JSON documents of about 1 KiB.
func (b *bench) orders() [][]byte {
	random := rand.New(b.random)
	oneOf := func(words ...string) string { return words[random.IntN(len(words))] }
	documents := make([][]byte, 1<<15)
	for i := range documents {
		items := make([]map[string]any, 7+random.IntN(3))
		for n := range items {
			items[n] = map[string]any{
				"sku":       fmt.Sprintf("SKU-%08d", random.IntN(1e8)),
				"name":      oneOf("steel", "oak", "wool", "glass") + " " + oneOf("lamp", "table", "blanket", "kettle", "shelf"),
				"quantity":  1 + random.IntN(9),
				"price":     float64(random.IntN(50_000)) / 100,
				"warehouse": oneOf("rotterdam", "leipzig", "memphis", "osaka"),
			}
		}
		documents[i] = must(json.Marshal(map[string]any{
			"id":       fmt.Sprintf("%x", b.payload(16)),
			"trace":    fmt.Sprintf("00-%x-%x-01", b.payload(16), b.payload(8)),
			"customer": random.IntN(1e7),
			"status":   oneOf("created", "paid", "packed", "shipped"),
			"time":     time.Unix(1_790_000_000, random.Int64N(1e16)).UTC(),
			"items":    items,
		}))
	}
	return documents
}

func (b *bench) limitedConfig(name string) jetstream.StreamConfig {
	config := b.streamConfig(name)
	config.MaxBytes = int64(b.scaled(streamBytes))
	return config
}

// whenKnown retries a lookup, because a node that has not heard of something new may deny it or stay silent.
func whenKnown[T any](lookup func(context.Context) (T, error)) T {
	for tries := 1; ; tries++ {
		// The SDK's default timeout applies to a context without a deadline.
		value, err := lookup(context.Background())
		if err == nil || tries == 10 {
			return must(value, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// createStreams returns once every node accepts publishes for them.
func (b *bench) createStreams(configs ...jetstream.StreamConfig) []jetstream.Stream {
	streams, slots := make([]jetstream.Stream, len(configs)), make(chan struct{}, 8)
	var creating sync.WaitGroup
	for i, config := range configs {
		slots <- struct{}{}
		creating.Go(func() {
			streams[i] = must(b.js.CreateStream(b.ctx, config))
			<-slots
		})
	}
	creating.Wait()
	for _, url := range b.urls {
		nc := b.dial(url)
		for _, config := range configs {
			// Every stream rejects this message.
			probe := &nats.Msg{Subject: config.Name + ".probe", Header: nats.Header{jetstream.ExpectedStreamHeader: {"none"}}}
			waitUntil(func() bool {
				_, err := nc.RequestMsg(probe, time.Second)
				return err == nil
			})
		}
		nc.Close()
	}
	return streams
}

func (b *bench) published(streams []jetstream.Stream) (count int) {
	for _, stream := range streams {
		count += int(b.state(stream).LastSeq)
	}
	return count
}

func (b *bench) stepDuration() time.Duration {
	return cmp.Or(b.step, time.Duration(b.scale*float64(stepDuration)))
}

// A loop repeats an operation while more returns true, and returns how many it completed.
type loop func(c *client, more func() bool) int

// runFor runs a loop on all clients at once and adds up their operations.
func runFor(duration time.Duration, clients []*client, each loop) int {
	ctx, cancel := context.WithTimeout(context.Background(), duration)
	defer cancel()
	var operations atomic.Int64
	var running sync.WaitGroup
	for _, c := range clients {
		running.Go(func() { operations.Add(int64(each(c, func() bool { return ctx.Err() == nil }))) })
	}
	running.Wait()
	return int(operations.Load())
}

// fullStream publishes until the stream discards, or only the faster server would do that within a step.
func (b *bench) fullStream(clients []*client, each loop) []jetstream.Stream {
	streams := b.createStreams(b.limitedConfig("s"))
	for b.state(streams[0]).FirstSeq <= 1 {
		runFor(b.stepDuration()/4, clients, each)
	}
	return streams
}

// saturate measures how fast the clients publish, and checks that each acknowledged message was stored once.
func (b *bench) saturate(step string, duration time.Duration, streams []jetstream.Stream, clients []*client, each loop) {
	runFor(b.stepDuration()/4, clients, each)
	before := b.published(streams)
	result := b.measureOutcome(step, func() outcome { return outcome{Operations: runFor(duration, clients, each)} })
	expect("messages stored", b.published(streams)-before, result.Operations)
}

func pipelined(send func(*client) (jetstream.PubAckFuture, error)) loop {
	return func(c *client, more func() bool) int {
		return pipelineWhile(clientWindow, func(int) bool { return more() }, func(int) jetstream.PubAckFuture { return must(send(c)) })
	}
}

func oneAtATime(operation func(*client)) loop {
	return func(c *client, more func() bool) (count int) {
		for ; more(); count++ {
			operation(c)
		}
		return count
	}
}
