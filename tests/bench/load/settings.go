package main

import (
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// The workloads of settings.py that measure how long an acknowledgement takes.

// ackLatency publishes 2,000 messages a second on a fixed schedule. Each burst goes to another stream meanwhile.
func ackLatency(step string, burstMessages int) func(*bench) {
	return func(b *bench) {
		const interval, burstInterval = time.Second / 2000, time.Second
		b.createStreams(b.limitedConfig("s"), b.limitedConfig("bulk"))
		clients := b.clients(4)
		run := func(duration time.Duration) outcome {
			var running sync.WaitGroup
			started, latencies := time.Now(), make([]time.Duration, duration/interval)
			running.Go(func() {
				for due := time.Duration(0); due < duration; due += burstInterval {
					time.Sleep(due - time.Since(started))
					pipeline(burstMessages, func(int) jetstream.PubAckFuture {
						return must(clients[3].js.PublishAsync("bulk.x", clients[3].payload(16<<10)))
					})
				}
			})
			for i := range latencies {
				c, due := clients[i%3], time.Duration(i)*interval
				payload := c.payload(512)
				time.Sleep(due - time.Since(started))
				running.Go(func() {
					must(c.js.Publish(b.ctx, "s.x", payload))
					latencies[i] = time.Since(started) - due
				})
			}
			running.Wait()
			return withPercentiles(len(latencies), latencies)
		}
		run(b.stepDuration() / 4)
		b.measureOutcome(step, func() outcome { return run(b.stepDuration()) })
	}
}

// batches gives each of ten producers a stream of its own. A latency is that of a whole batch.
func batches(b *bench) {
	const producers, messages, size = 10, 1000, 1000
	var configs []jetstream.StreamConfig
	for _, name := range numbered("s%d", producers) {
		configs = append(configs, b.limitedConfig(name))
	}
	streams, subjects, clients := b.createStreams(configs...), numbered("s%d.x", producers), b.clients(producers)
	run := func(duration time.Duration) outcome {
		latencies := make([][]time.Duration, producers)
		count := runFor(duration, clients, oneAtATime(func(c *client) {
			started := time.Now()
			pipeline(messages, func(int) jetstream.PubAckFuture {
				return must(c.js.PublishAsync(subjects[c.id], c.payload(size)))
			})
			latencies[c.id] = append(latencies[c.id], time.Since(started))
		}))
		return withPercentiles(count*messages, slices.Concat(latencies...))
	}
	run(b.stepDuration() / 4)
	before := b.published(streams)
	result := b.measureOutcome("ten R1 streams, batches of 1,000 × 1,000 B", func() outcome { return run(b.stepDuration()) })
	expect("messages stored", b.published(streams)-before, result.Operations)
}
