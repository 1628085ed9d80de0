package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// The workloads of apps.py whose clients go as fast as the servers let them.

const asyncClients = 6

func randomBytes(step string, size int) func(*bench) {
	return func(b *bench) {
		subjects := numbered("s.device.%d", 1000)
		publish := pipelined(func(c *client) (jetstream.PubAckFuture, error) {
			return c.js.PublishAsync(pick(c, subjects), c.payload(size))
		})
		clients := b.clients(asyncClients)
		b.saturate(step, b.stepDuration(), b.fullStream(clients, publish), clients, publish)
	}
}

// bulk publishes a fixed amount to a new stream without limits, so that every byte has to reach the device.
func bulk(step string, size int) func(*bench) {
	return func(b *bench) {
		subjects, streams, clients := numbered("s.device.%d", 1000), b.createStreams(b.streamConfig("s")), b.clients(asyncClients)
		each := b.scaled(streamBytes) / size / len(clients)
		publish := func(c *client, _ func() bool) int {
			var inFlight []jetstream.PubAckFuture
			for acknowledged := 0; acknowledged < each; inFlight = inFlight[1:] {
				for len(inFlight) < min(clientWindow, each-acknowledged) {
					inFlight = append(inFlight, must(c.js.PublishAsync(pick(c, subjects), c.payload(size))))
				}
				select {
				case <-inFlight[0].Ok():
					acknowledged++
				case err := <-inFlight[0].Err():
					// A server whose volume falls too far behind rejects publishes.
					if !errors.As(err, new(*jetstream.APIError)) {
						check(err)
					}
					time.Sleep(time.Millisecond)
				}
			}
			return each
		}
		result := b.measureOutcome(step, func() outcome { return outcome{Operations: runFor(0, clients, publish)} })
		expect("messages stored", b.published(streams), result.Operations)
	}
}

func (b *bench) publishOrders() loop {
	subjects, orders := numbered("s.customer.%d", 100_000), b.orders()
	return pipelined(func(c *client) (jetstream.PubAckFuture, error) {
		id := strconv.FormatUint(c.random.Uint64(), 16) + strconv.FormatUint(c.random.Uint64(), 16)
		return c.js.PublishAsync(pick(c, subjects), pick(c, orders), jetstream.WithMsgID(id))
	})
}

func jsonWithIDs(b *bench) {
	clients, publish := b.clients(asyncClients), b.publishOrders()
	b.saturate("1 KiB JSON with ids, 100,000 subjects", b.stepDuration(), b.fullStream(clients, publish), clients, publish)
}

func sustained(b *bench) {
	streams, clients, publish := b.createStreams(b.limitedConfig("s")), b.clients(asyncClients), b.publishOrders()
	minute := time.Duration(b.scale * float64(time.Minute))
	b.saturate("sustained JSON, minutes 1 to 9", 9*minute, streams, clients, publish)
	b.saturate("sustained JSON, minute 10", minute, streams, clients, publish)
}

func overwrites(b *bench) {
	const size = 256
	keys := numbered("s.key.%d", b.scaled(100_000))
	config := b.limitedConfig("s")
	config.MaxMsgsPerSubject = 1
	streams := b.createStreams(config)
	b.publish(len(keys), size, func(i int) string { return keys[i] })
	publish := pipelined(func(c *client) (jetstream.PubAckFuture, error) {
		return c.js.PublishAsync(pick(c, keys), c.payload(size))
	})
	b.saturate("overwrites of 100,000 keys, 256 B", b.stepDuration(), streams, b.clients(asyncClients), publish)
	expect("messages", int(b.state(streams[0]).Msgs), len(keys))
}

func singlePublishes(step string, clients, streams int) func(*bench) {
	return func(b *bench) {
		var configs []jetstream.StreamConfig
		for _, name := range numbered("s%d", streams) {
			config := b.limitedConfig(name)
			// nats-server reserves the limit, and all streams must fit in its store.
			config.MaxBytes = min(config.MaxBytes, (10<<30)/int64(streams))
			configs = append(configs, config)
		}
		subjects := numbered("s%d.x", streams)
		publish := oneAtATime(func(c *client) { must(c.js.Publish(b.ctx, pick(c, subjects), c.payload(512))) })
		b.saturate(step, b.stepDuration(), b.createStreams(configs...), b.clients(clients), publish)
	}
}

// workQueue counts a job when it has left the stream. A bounded backlog keeps the producers from outrunning the workers.
func workQueue(b *bench) {
	config := b.limitedConfig("s")
	config.Retention = jetstream.WorkQueuePolicy
	stream := b.createStreams(config)[0]
	must(stream.CreateConsumer(b.ctx, jetstream.ConsumerConfig{Durable: "c", MaxAckPending: 10_000}))
	clients := b.clients(6)
	backlog := make(chan struct{}, 5000)
	var done atomic.Int64
	for _, c := range clients[3:] {
		must(consumerOf(c, "c").Consume(func(job jetstream.Msg) {
			done.Add(1)
			check(job.Ack())
			<-backlog
		}))
	}
	produce := pipelined(func(c *client) (jetstream.PubAckFuture, error) {
		backlog <- struct{}{}
		return c.js.PublishAsync("s.jobs", c.payload(512))
	})
	result := b.measureOutcome("work queue, 512 B, 3 producers and 3 workers", func() outcome {
		jobs := runFor(b.stepDuration(), clients[:3], produce)
		waitUntil(func() bool { return b.state(stream).Msgs == 0 })
		return outcome{Operations: jobs}
	})
	expect("jobs done", int(done.Load()), result.Operations)
}

// objects counts MiB. The SDK verifies the SHA-256 of what it gets.
func objects(b *bench) {
	const mebibytes, perClient = 4, 8
	config := jetstream.ObjectStoreConfig{Bucket: "bench", Replicas: len(b.urls), Metadata: b.metadata}
	must(b.js.CreateObjectStore(b.ctx, config))
	clients := b.clients(3)
	stores, turns := make([]jetstream.ObjectStore, len(clients)), make([]int, len(clients))
	for _, c := range clients {
		stores[c.id] = whenKnown(func(ctx context.Context) (jetstream.ObjectStore, error) { return c.js.ObjectStore(ctx, "bench") })
	}
	nextName := func(c *client) string {
		turns[c.id]++
		return fmt.Sprint(c.id, "-", turns[c.id]%perClient)
	}
	put := func(c *client) {
		must(stores[c.id].Put(b.ctx, jetstream.ObjectMeta{Name: nextName(c)}, bytes.NewReader(c.payload(mebibytes<<20))))
	}
	get := func(c *client) {
		expect("bytes", len(must(stores[c.id].GetBytes(b.ctx, nextName(c)))), mebibytes<<20)
	}
	measure := func(step string, operation func(*client)) {
		// A follower may answer the SDK's request for an object's metadata.
		time.Sleep(time.Second)
		b.measureOutcome(step, func() outcome {
			return outcome{Operations: mebibytes * runFor(b.stepDuration(), clients, oneAtATime(operation))}
		})
	}
	for i := range perClient * len(clients) {
		put(clients[i%len(clients)])
	}
	measure("replace 4 MiB objects, per MiB", put)
	measure("get 4 MiB objects, per MiB", get)
}

// corePubSub sends from each node to a subscriber on the next. Core NATS has no flow control, so each publisher waits
// while its subscriber is too far behind.
func corePubSub(b *bench) {
	const burst, burstsAhead = 1000, 8
	publishers, subscribers := b.clients(3), b.clients(3)
	subjects := numbered("core.%d", len(publishers))
	var ahead []chan struct{}
	for id, subject := range subjects {
		bursts, received := make(chan struct{}, burstsAhead), 0
		ahead = append(ahead, bursts)
		must(subscribers[(id+1)%len(subscribers)].nc.Subscribe(subject, func(message *nats.Msg) {
			if message.Reply != "" {
				check(message.Respond(nil))
			} else if received++; received%burst == 0 {
				<-bursts
			}
		}))
		waitUntil(func() bool {
			_, err := publishers[id].nc.Request(subject, nil, time.Second)
			return err == nil
		})
	}
	publish := oneAtATime(func(c *client) {
		ahead[c.id] <- struct{}{}
		for range burst {
			check(c.nc.Publish(subjects[c.id], c.payload(messageSize)))
		}
	})
	b.measureOutcome("core publish and subscribe, 128 B", func() outcome {
		bursts := runFor(b.stepDuration(), publishers, publish)
		for _, bursts := range ahead {
			waitUntil(func() bool { return len(bursts) == 0 })
		}
		return outcome{Operations: burst * bursts}
	})
}
