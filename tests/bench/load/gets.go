package main

import (
	"context"
	"log"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// The workloads of workers.py that read a bucket while it is written.

const (
	readerConnections = 12
	readersEach       = 8
	putInterval       = time.Second / 1000
)

// acknowledgedPut is a write that every later linearizable get must reflect.
type acknowledgedPut struct {
	key      string
	revision uint64
}

func bucketOf(c *client, name string) jetstream.KeyValue {
	return whenKnown(func(ctx context.Context) (jetstream.KeyValue, error) { return c.js.KeyValue(ctx, name) })
}

// keepWriting puts on a fixed schedule, so that every row has the same writes, until the returned function is called.
func (b *bench) keepWriting(name string, keys []string, latest *atomic.Pointer[acknowledgedPut]) (stop func()) {
	writers := b.clients(len(b.urls))
	var buckets []jetstream.KeyValue
	for _, c := range writers {
		buckets = append(buckets, bucketOf(c, name))
	}
	var isStopped atomic.Bool
	var running sync.WaitGroup
	running.Go(func() {
		for i, started := 0, time.Now(); !isStopped.Load(); i++ {
			c := writers[i%len(writers)]
			key, value := pick(c, keys), c.payload(valueSize)
			time.Sleep(time.Duration(i)*putInterval - time.Since(started))
			running.Go(func() { latest.Store(&acknowledgedPut{key, must(buckets[c.id].Put(b.ctx, key, value))}) })
		}
	})
	return func() {
		isStopped.Store(true)
		running.Wait()
	}
}

// directGets reads random keys through every node. Each tenth get is of the key whose put was acknowledged last, and
// the run fails if a linearizable one returns an older revision.
func directGets(isLinearizable bool) func(*bench) {
	return func(b *bench) {
		config := jetstream.KeyValueConfig{Bucket: "local", Replicas: len(b.urls), Metadata: b.metadata}
		if isLinearizable {
			config.Bucket, config.Metadata = "linearizable", b.metadataWith("headwater.linearizable_reads", "true")
		}
		must(b.js.CreateKeyValue(b.ctx, config))
		stream, keys := b.connectToLeader("KV_"+config.Bucket), numbered("%d", keyCount)
		expect("allow_direct", stream.CachedInfo().Config.AllowDirect, true)
		if b.state(stream).Msgs == 0 {
			b.publish(len(keys), valueSize, func(i int) string { return "$KV." + config.Bucket + "." + keys[i] })
			// A follower that is still behind would not find a key.
			time.Sleep(time.Second)
		}

		var readers []*client
		var buckets []jetstream.KeyValue
		for _, c := range b.clients(readerConnections) {
			bucket := bucketOf(c, config.Bucket)
			for range readersEach {
				readers = append(readers, &client{id: len(readers), random: rand.New(rand.NewPCG(b.random.Uint64(), 0))})
				buckets = append(buckets, bucket)
			}
		}
		var latest atomic.Pointer[acknowledgedPut]
		run := func(duration time.Duration) outcome {
			latencies := make([][]time.Duration, len(readers))
			count := runFor(duration, readers, oneAtATime(func(c *client) {
				wanted := acknowledgedPut{key: pick(c, keys)}
				if put := latest.Load(); put != nil && c.random.IntN(10) == 0 {
					wanted = *put
				}
				started := time.Now()
				// The SDK's default timeout applies to a context without a deadline.
				entry := must(buckets[c.id].Get(context.Background(), wanted.key))
				latencies[c.id] = append(latencies[c.id], time.Since(started))
				expect("bytes of a value", len(entry.Value()), valueSize)
				if isLinearizable && entry.Revision() < wanted.revision {
					log.Fatalf("stale get of key %s: revision %d after %d was acknowledged", wanted.key, entry.Revision(), wanted.revision)
				}
			}))
			return withPercentiles(count, slices.Concat(latencies...))
		}
		stop := b.keepWriting(config.Bucket, keys, &latest)
		run(b.stepDuration() / 4)
		b.measureOutcome("get", func() outcome { return run(b.stepDuration()) })
		stop()
	}
}
