package main

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const historySubjects = 1000

// historySubject is the subject of the message with this sequence. history.py follows the same rule.
func historySubject(seq int) string {
	return fmt.Sprintf("HISTORY.%d.%d", seq%10, seq%historySubjects)
}

// growHistory fills a stream up to a million messages of 1 KiB, at scale 1. One in a hundred is published singly.
func growHistory(b *bench) {
	const size, round, single = 1 << 10, 50_000, 500
	config := b.streamConfig("HISTORY")
	config.AllowDirect = true
	stream := must(b.js.CreateOrUpdateStream(b.ctx, config))
	last, goal := int(b.state(stream).LastSeq), b.scaled(1_000_000)
	for last < goal {
		pipelined := min(round-single, goal-last)
		b.publish(pipelined, size, func(i int) string { return historySubject(last + 1 + i) })
		last += pipelined
		for range min(single, goal-last) {
			last++
			must(b.js.Publish(b.ctx, historySubject(last), b.payload(size)))
		}
	}
	expect("messages", int(b.state(stream).Msgs), last)
}

// readHistory reads the stream of growHistory through filters. history.py evicts the store before each step.
func readHistory(b *bench) {
	stream := b.connectToLeader("HISTORY")
	last := int(b.state(stream).LastSeq)
	// The first sequence from `from` on that leaves `rest` when divided by `stride`.
	next := func(from, stride, rest int) int { return from + (rest-from%stride+stride)%stride }
	for _, read := range []struct {
		step, filter          string
		from, stride, batches int
	}{
		{"cold consumer of one subject, from the start", "HISTORY.7.7", 1, historySubjects, 1},
		{"cold consumer of one subject, from the middle", "HISTORY.7.7", last / 2, historySubjects, 1},
		{"cold consumer of a tenth of the subjects", "HISTORY.7.*", last / 4, 10, 100},
	} {
		first := next(read.from, read.stride, 7)
		pending := (last-first)/read.stride + 1
		wanted := min(pending, read.batches*batch)
		b.measure(read.step, wanted, func() {
			consumer := must(stream.CreateConsumer(b.ctx, jetstream.ConsumerConfig{
				FilterSubject: read.filter, AckPolicy: jetstream.AckNonePolicy, InactiveThreshold: time.Minute,
				DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: uint64(read.from),
			}))
			expect("pending", int(consumer.CachedInfo().NumPending), pending)
			for got := 0; got < wanted; {
				messages := must(consumer.Fetch(min(batch, wanted-got), jetstream.FetchMaxWait(time.Minute)))
				for message := range messages.Messages() {
					expect("sequence", int(must(message.Metadata()).Sequence.Stream), first+got*read.stride)
					got++
				}
				check(messages.Error())
			}
			check(stream.DeleteConsumer(b.ctx, consumer.CachedInfo().Name))
		})
	}
	const gets = 200
	random := rand.New(b.random)
	b.measure("cold get of a subject's next message, at random", gets, func() {
		for range gets {
			from, key := 1+random.IntN(last-historySubjects), random.IntN(historySubjects)
			message := must(stream.GetMsg(b.ctx, uint64(from), jetstream.WithGetMsgSubject(historySubject(key))))
			expect("sequence", int(message.Sequence), next(from, historySubjects, key))
		}
	})
}
