package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// The workloads of apps.py that publish on a fixed schedule. A latency runs from the time at which a message was due to
// its delivery, so a server that delays the publisher is charged for it.

// deliveries records the latencies of scheduled messages. It fails on a duplicate.
type deliveries struct {
	epoch     time.Time
	lock      sync.Mutex
	latencies []time.Duration
	seen      map[delivery]bool
}

type delivery struct {
	reader int
	due    time.Duration
}

func newDeliveries() *deliveries {
	return &deliveries{epoch: time.Now(), seen: map[delivery]bool{}}
}

func (d *deliveries) record(reader int, payload []byte) {
	now, key := time.Since(d.epoch), delivery{reader, time.Duration(binary.LittleEndian.Uint64(payload))}
	d.lock.Lock()
	defer d.lock.Unlock()
	expect("delivered twice", d.seen[key], false)
	d.seen[key] = true
	d.latencies = append(d.latencies, now-key.due)
}

func (d *deliveries) recordAndAck(message jetstream.Msg) {
	d.record(0, message.Data())
	check(message.Ack())
}

// schedule describes the publishes of a workload.
type schedule struct {
	perSecond  int
	subjects   []string
	readers    int // of each message
	publishers []*client
}

// publishWhile follows the schedule and returns once every message has been delivered.
func (d *deliveries) publishWhile(s schedule, more func(elapsed time.Duration) bool) outcome {
	started, interval := time.Since(d.epoch), time.Second/time.Duration(s.perSecond)
	isDue := func(i int) bool { return more(time.Duration(i) * interval) }
	count := pipelineWhile(window, isDue, func(i int) jetstream.PubAckFuture {
		c, due := s.publishers[i%len(s.publishers)], started+time.Duration(i)*interval
		payload := bytes.Clone(c.payload(512))
		binary.LittleEndian.PutUint64(payload, uint64(due))
		time.Sleep(due - time.Since(d.epoch))
		return must(c.js.PublishAsync(pick(c, s.subjects), payload))
	})
	var latencies []time.Duration
	waitUntil(func() bool {
		d.lock.Lock()
		defer d.lock.Unlock()
		if len(d.latencies) < count*s.readers {
			return false
		}
		latencies, d.latencies = d.latencies, nil
		return true
	})
	return withPercentiles(count, latencies)
}

func withPercentiles(count int, latencies []time.Duration) outcome {
	slices.Sort(latencies)
	milliseconds := func(percentile int) float64 { return latencies[len(latencies)*percentile/100].Seconds() * 1000 }
	return outcome{Operations: count, P50Ms: milliseconds(50), P99Ms: milliseconds(99)}
}

func (b *bench) measureSchedule(step string, d *deliveries, s schedule) {
	d.publishWhile(s, func(elapsed time.Duration) bool { return elapsed < b.stepDuration()/4 })
	b.measureOutcome(step, func() outcome {
		return d.publishWhile(s, func(elapsed time.Duration) bool { return elapsed < b.stepDuration() })
	})
}

// slowStreams publishes five messages a second to each stream. A latency ends with the acknowledgement.
func slowStreams(b *bench) {
	count := b.scaled(1000)
	var configs []jetstream.StreamConfig
	for _, name := range numbered("s%d", count) {
		configs = append(configs, b.streamConfig(name))
	}
	streams, subjects, clients := b.createStreams(configs...), numbered("s%d.x", count), b.clients(6)
	interval := time.Second / time.Duration(5*count)
	run := func(duration time.Duration) outcome {
		var running sync.WaitGroup
		started, latencies := time.Now(), make([]time.Duration, duration/interval)
		for i := range latencies {
			c, due := clients[i%len(clients)], time.Duration(i)*interval
			subject, payload := pick(c, subjects), c.payload(messageSize)
			time.Sleep(due - time.Since(started))
			running.Go(func() {
				must(c.js.Publish(b.ctx, subject, payload))
				latencies[i] = time.Since(started) - due
			})
		}
		running.Wait()
		return withPercentiles(len(latencies), latencies)
	}
	run(b.stepDuration())
	before := b.published(streams)
	result := b.measureOutcome("5 msg/s to each of 1,000 streams", func() outcome { return run(3 * b.stepDuration()) })
	expect("messages stored", b.published(streams)-before, result.Operations)
}

func consumerOf(c *client, name string) jetstream.Consumer {
	return whenKnown(func(ctx context.Context) (jetstream.Consumer, error) { return c.js.Consumer(ctx, "s", name) })
}

// sharedConsumer has one worker on each node, so that the result does not depend on which node leads.
func (b *bench) sharedConsumer(d *deliveries, clients []*client) {
	must(b.js.CreateConsumer(b.ctx, "s", jetstream.ConsumerConfig{Durable: "c"}))
	for _, c := range clients {
		must(consumerOf(c, "c").Consume(d.recordAndAck))
	}
}

func ackingConsumer(b *bench) {
	b.createStreams(b.limitedConfig("s"))
	d, clients := newDeliveries(), b.clients(6)
	b.sharedConsumer(d, clients[3:])
	b.measureSchedule("10,000 msg/s to a pull consumer", d, schedule{10_000, numbered("s.%d", 1000), 1, clients[:3]})
}

func pushConsumer(b *bench) {
	b.createStreams(b.limitedConfig("s"))
	d, clients := newDeliveries(), b.clients(6)
	config := jetstream.ConsumerConfig{Durable: "c", DeliverSubject: "deliver", DeliverGroup: "workers"}
	for _, c := range clients[3:] {
		must(must(c.js.CreateOrUpdatePushConsumer(b.ctx, "s", config)).Consume(d.recordAndAck))
	}
	b.measureSchedule("10,000 msg/s to a push consumer", d, schedule{10_000, numbered("s.%d", 1000), 1, clients[:3]})
}

func filteredConsumers(b *bench) {
	subjects := numbered("s.tenant.%d", b.scaled(500))
	config := b.limitedConfig("s")
	config.MaxConsumers = len(subjects)
	b.createStreams(config)
	d, clients := newDeliveries(), b.clients(6)
	for i, subject := range subjects {
		config := jetstream.ConsumerConfig{Durable: fmt.Sprint("c", i), FilterSubject: subject}
		must(must(clients[3+i%3].js.CreateConsumer(b.ctx, "s", config)).Consume(func(message jetstream.Msg) {
			expect("subject", message.Subject(), subject)
			d.recordAndAck(message)
		}))
	}
	b.measureSchedule("1,000 msg/s to 500 filtered consumers", d, schedule{1000, subjects, 1, clients[:3]})
}

// watchKeys keeps history, or a put could replace a value before a watcher has seen it.
func watchKeys(b *bench) {
	config := jetstream.KeyValueConfig{Bucket: "bench", History: 16, Replicas: len(b.urls), Metadata: b.metadata}
	must(b.js.CreateKeyValue(b.ctx, config))
	d, clients := newDeliveries(), b.clients(12)
	for _, c := range clients[3:] {
		bucket := whenKnown(func(ctx context.Context) (jetstream.KeyValue, error) { return c.js.KeyValue(ctx, "bench") })
		watcher := must(bucket.WatchAll(b.ctx, jetstream.UpdatesOnly()))
		go func() {
			for entry := range watcher.Updates() {
				d.record(c.id, entry.Value())
			}
		}()
	}
	b.measureSchedule("2,000 puts/s to 9 watchers", d, schedule{2000, numbered("$KV.bench.%d", 10_000), 9, clients[:3]})
}

// coldReplay counts the replayed messages, and reports the latency of live ones in another stream.
func coldReplay(b *bench) {
	count := b.scaled(300_000)
	b.createStreams(b.limitedConfig("s"), b.streamConfig("archive"))
	b.publish(count, 1024, always("archive.x"))
	d, clients := newDeliveries(), b.clients(6)
	b.sharedConsumer(d, clients[3:])
	// One reader on each node takes a third of the stream.
	share := count / len(b.urls)
	readers := b.clients(len(b.urls))
	replay := func(c *client, _ func() bool) int {
		first := c.id*share + 1
		config := jetstream.OrderedConsumerConfig{DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: uint64(first)}
		messages := must(must(c.js.OrderedConsumer(b.ctx, "archive", config)).Messages())
		defer messages.Stop()
		for i := range share {
			expect("sequence", int(must(must(messages.Next()).Metadata()).Sequence.Stream), first+i)
		}
		return share
	}
	// The warm-up outlasts the servers' own caches of the archive.
	live := schedule{2000, numbered("s.%d", 1000), 1, clients[:3]}
	d.publishWhile(live, func(elapsed time.Duration) bool { return elapsed < 3*b.stepDuration() })
	b.measureOutcome("cold replay of 1 KiB beside 2,000 msg/s", func() outcome {
		replayed := make(chan int, 1)
		go func() { replayed <- runFor(timeout, readers, replay) }()
		result := d.publishWhile(live, func(elapsed time.Duration) bool { return elapsed == 0 || len(replayed) == 0 })
		result.Operations = <-replayed
		return result
	})
}
