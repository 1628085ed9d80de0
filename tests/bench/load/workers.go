package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"log"
	"maps"
	"math/rand/v2"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// The workloads of workers.py that consume a backlog. The script runs them repeatedly on the same servers.

const (
	workerCount  = 16
	workerBuffer = 100 // messages that one worker requests ahead
	keyCount     = 10_000
	valueSize    = 256
	stallTimeout = 20 * time.Second // below the default ack wait, so that a lost delivery is not reported as a repeat
)

// backlog describes a stream that is filled once and then read in every round.
type backlog struct {
	stream   string
	messages int // at scale 1
	isSkewed bool
}

// The sizes differ so that each backlog takes a few seconds to consume.
var (
	uniformBacklog = backlog{"uniform", 200_000, false}
	skewedBacklog  = backlog{"skewed", 20_000, true}
	serialBacklog  = backlog{"serial", 2000, false}
	failingBacklog = backlog{"failing", 60_000, false}
)

// freshName returns a name that no earlier round has used.
func freshName(prefix string) string {
	return fmt.Sprint(prefix, os.Getpid())
}

// metadataWith adds one key to the metadata of every stream.
func (b *bench) metadataWith(key, value string) map[string]string {
	metadata := map[string]string{key: value}
	maps.Copy(metadata, b.metadata)
	return metadata
}

// fill creates the stream unless an earlier round did, and returns each message's key. A payload begins with its index.
func (b *bench) fill(source backlog) []int {
	random := rand.New(rand.NewPCG(1, 2))
	// The most frequent key gets about a tenth of the messages.
	zipf := rand.NewZipf(random, 1.01, 1, keyCount-1)
	keys := make([]int, b.scaled(source.messages))
	for i := range keys {
		if source.isSkewed {
			keys[i] = int(zipf.Uint64())
		} else {
			keys[i] = random.IntN(keyCount)
		}
	}
	stream := b.createStreams(b.streamConfig(source.stream))[0]
	if b.state(stream).Msgs == 0 {
		pipeline(len(keys), func(i int) jetstream.PubAckFuture {
			payload := b.payload(valueSize)
			binary.LittleEndian.PutUint64(payload, uint64(i))
			return must(b.js.PublishAsync(fmt.Sprintf("%s.%d.updated", source.stream, keys[i]), payload))
		})
	}
	expect("messages in the backlog", int(b.state(stream).Msgs), len(keys))
	return keys
}

func indexOf(message jetstream.Msg) int {
	return int(binary.LittleEndian.Uint64(message.Data()))
}

// awaitCount waits until a count reaches its goal, and fails if it stalls.
func awaitCount(what string, goal int, count func() int) {
	last, changed := 0, time.Now()
	waitUntil(func() bool {
		if now := count(); now != last {
			last, changed = now, time.Now()
		} else if time.Since(changed) > stallTimeout {
			log.Fatalf("%s: stalled at %d of %d", what, last, goal)
		}
		return last >= goal
	})
	expect(what, last, goal)
}

// drain measures how fast the workers of a new consumer handle a whole stream, and fails unless each message is
// delivered once. The step ends when no acknowledgement is pending and finish has returned.
func (b *bench) drain(stream string, count int, config jetstream.ConsumerConfig, handle func(jetstream.Msg), finish func()) {
	config.Durable = freshName("c")
	consumer := must(b.js.CreateConsumer(b.ctx, stream, config))
	var workers []jetstream.Consumer
	for _, c := range b.clients(workerCount) {
		workers = append(workers, whenKnown(func(ctx context.Context) (jetstream.Consumer, error) {
			return c.js.Consumer(ctx, stream, config.Durable)
		}))
	}
	seen := make([]atomic.Bool, count)
	var handled atomic.Int64
	var running []jetstream.ConsumeContext
	b.measure("consume", count, func() {
		for _, worker := range workers {
			running = append(running, must(worker.Consume(func(message jetstream.Msg) {
				expect("delivered twice", seen[indexOf(message)].Swap(true), false)
				handle(message)
				handled.Add(1)
			}, jetstream.PullMaxMessages(workerBuffer))))
		}
		awaitCount("messages delivered", count, func() int { return int(handled.Load()) })
		awaitCount("ack floor", count, func() int { return int(must(consumer.Info(b.ctx)).AckFloor.Stream) })
		finish()
	})
	for _, worker := range running {
		worker.Stop()
	}
	check(b.js.DeleteConsumer(b.ctx, stream, config.Durable))
}

func consumeUnordered(b *bench) {
	ack := func(message jetstream.Msg) { check(message.Ack()) }
	b.drain(uniformBacklog.stream, len(b.fill(uniformBacklog)), jetstream.ConsumerConfig{}, ack, func() {})
}

var orderedByKey = jetstream.ConsumerConfig{Metadata: map[string]string{"headwater.order_key": "2"}}

// consumeInOrder fails if a worker gets a message before the previous one of its key has been handled.
func consumeInOrder(source backlog, config jetstream.ConsumerConfig) func(*bench) {
	return func(b *bench) {
		keys := b.fill(source)
		// A message's position is the number of earlier messages with its key.
		positions, totals := make([]int64, len(keys)), make([]int64, keyCount)
		for i, key := range keys {
			positions[i] = totals[key]
			totals[key]++
		}
		handled := make([]atomic.Int64, keyCount)
		b.drain(source.stream, len(keys), config, func(message jetstream.Msg) {
			i := indexOf(message)
			if before := handled[keys[i]].Add(1) - 1; before != positions[i] {
				log.Fatalf("%s is out of order: its message %d arrived as number %d", message.Subject(), positions[i]+1, before+1)
			}
			check(message.Ack())
		}, func() {})
	}
}

func terminate(message jetstream.Msg) {
	check(message.Term())
}

func terminateAll(b *bench) {
	b.drain(failingBacklog.stream, len(b.fill(failingBacklog)), jetstream.ConsumerConfig{}, terminate, func() {})
}

// deadLetters counts a message when the target has stored it, and then checks that the target has each one once.
func deadLetters(b *bench) {
	count, config := len(b.fill(failingBacklog)), b.streamConfig(freshName("dead"))
	config.Metadata = b.metadataWith("headwater.dead_letters_from", failingBacklog.stream)
	target := b.createStreams(config)[0]
	consumer := jetstream.ConsumerConfig{Metadata: map[string]string{"headwater.dead_letter_stream": config.Name}}
	payloads := make([]atomic.Pointer[[]byte], count)
	b.drain(failingBacklog.stream, count, consumer, func(message jetstream.Msg) {
		payloads[indexOf(message)].Store(new(message.Data()))
		terminate(message)
	}, func() {
		awaitCount("dead letters stored", count, func() int { return int(b.state(target).Msgs) })
	})
	letters := must(must(target.OrderedConsumer(b.ctx, jetstream.OrderedConsumerConfig{})).Messages())
	for range count {
		letter := must(letters.Next(jetstream.NextMaxWait(stallTimeout)))
		i := indexOf(letter)
		original := payloads[i].Swap(nil)
		expect("dead letter stored twice", original == nil, false)
		expect("payload unchanged", bytes.Equal(letter.Data(), *original), true)
		expect("origin", letter.Headers().Get("Headwater-Dead-Letter-Sequence"), strconv.Itoa(i+1))
		expect("reason", letter.Headers().Get("Headwater-Dead-Letter-Reason"), "terminated")
	}
	letters.Stop()
	expect("dead letters stored", int(b.state(target).Msgs), count)
	check(b.js.DeleteStream(b.ctx, config.Name))
}

// publishUpTo pipelines to a new stream that is already at its max_msgs, or has no limit if that is zero.
func publishUpTo(maxMessages int) func(*bench) {
	return func(b *bench) {
		config := b.streamConfig(freshName("s"))
		config.MaxMsgs = int64(maxMessages)
		streams, subjects := b.createStreams(config), numbered(config.Name+".%d.updated", keyCount)
		b.publish(maxMessages, valueSize, func(i int) string { return subjects[i%keyCount] })
		b.saturate("publish", b.stepDuration(), streams, b.clients(asyncClients), pipelined(func(c *client) (jetstream.PubAckFuture, error) {
			return c.js.PublishAsync(pick(c, subjects), c.payload(valueSize))
		}))
		if maxMessages > 0 {
			expect("messages", int(b.state(streams[0]).Msgs), maxMessages)
		}
		check(b.js.DeleteStream(b.ctx, config.Name))
	}
}
