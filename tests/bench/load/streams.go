package main

import (
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// subjects stores one message on each of a million subjects, and reads them through filters.
func subjects(b *bench) {
	// The subjects are s.<i % 10>.<i % groups>.<i>, so each group is one batch, spread over the whole stream.
	groups := 10 * b.scaled(200)
	count := groups * batch
	subject := func(i int) string { return fmt.Sprintf("s.%d.%d.%d", i%10, i%groups, i) }

	// This fills the buffers that a server allocates once, so that the next step grows by what subjects cost.
	b.createStream(b.streamConfig("warm"))
	b.measure("publish to one subject", count, func() { b.publish(count, messageSize, always("warm.x")) })
	stream := b.createStream(b.streamConfig("s"))
	b.measure("publish to distinct subjects", count, func() { b.publish(count, messageSize, subject) })
	expect("subjects", int(b.state(stream).NumSubjects), count)

	filters := []struct {
		name, subject string
		first, stride int
		batches       int
	}{
		{"no filter", "", 0, 1, 40},
		{"filter matches all", "s.>", 0, 1, 40},
		{"filter matches a tenth", "s.7.>", 7, 10, 40},
		{"no filter", "", 0, 1, 1},
		{"filter matches 500 by prefix", "s.7.7.*", 7, groups, 1},
		{"filter matches 500 by inner token", "s.*.8.*", 8, groups, 1},
	}
	for range 5 {
		for _, filter := range filters {
			config := jetstream.ConsumerConfig{Durable: "c", FilterSubject: filter.subject, AckPolicy: jetstream.AckNonePolicy}
			var consumer jetstream.Consumer
			b.measure("create consumer, "+filter.name, 1, func() { consumer = must(stream.CreateConsumer(b.ctx, config)) })
			matches := count / filter.stride
			expect("pending", int(consumer.CachedInfo().NumPending), matches)
			wanted := min(matches, filter.batches*batch)
			step := "fetch, "
			if filter.batches == 1 {
				step = "fetch one batch, "
			}
			received := make([]string, 0, wanted)
			b.measure(step+filter.name, wanted, func() {
				for range wanted / batch {
					messages := must(consumer.Fetch(batch, jetstream.FetchMaxWait(time.Minute)))
					for message := range messages.Messages() {
						received = append(received, message.Subject())
					}
					check(messages.Error())
				}
			})
			expect("fetched", len(received), wanted)
			for i, found := range received {
				expect("subject", found, subject(filter.first+i*filter.stride))
			}
			check(stream.DeleteConsumer(b.ctx, "c"))
		}
	}
}

// manyStreams shows whether creating a stream costs more as streams accumulate.
func manyStreams(b *bench) {
	tenth, created := b.scaled(100), 0
	create := func(count int) {
		for range count {
			must(b.js.CreateStream(b.ctx, b.streamConfig(fmt.Sprint("s", created))))
			created++
		}
	}
	b.measure("create streams, first tenth", tenth, func() { create(tenth) })
	create(8 * tenth)
	b.measure("create streams, last tenth", tenth, func() { create(tenth) })
	expect("streams", must(b.js.AccountInfo(b.ctx)).Streams, 10*tenth)
}

// publishes sends messages of several sizes to a thousand subjects.
func publishes(b *bench) {
	stream := b.createStream(b.streamConfig("s"))
	subject := func(i int) string { return fmt.Sprint("s.", i%1000) }
	single, total := b.scaled(4000), 0
	for range repeats {
		b.measure("publish 128 B, one at a time", single, func() {
			for i := range single {
				must(b.js.Publish(b.ctx, subject(i), b.payload(messageSize)))
			}
		})
		total += single
		for _, load := range []struct{ size, count int }{{128, 200_000}, {1024, 80_000}, {16384, 6000}} {
			count := b.scaled(load.count)
			b.measure(fmt.Sprintf("publish %d B, pipelined", load.size), count, func() { b.publish(count, load.size, subject) })
			total += count
		}
	}
	expect("messages", int(b.state(stream).Msgs), total)
}
