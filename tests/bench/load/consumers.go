package main

import (
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// idleConsumers publishes before and after adding consumers whose pull requests wait for other subjects.
func idleConsumers(b *bench) {
	consumers, single, pipelined := b.scaled(3000), b.scaled(5000), b.scaled(100_000)
	config := b.streamConfig("s")
	config.MaxConsumers = consumers // above nats-server's default limit
	stream := b.createStream(config)
	publish := func(condition string) {
		for range 5 {
			b.measure("single publish, "+condition, single, func() {
				for range single {
					must(b.js.Publish(b.ctx, "s.busy.x", b.payload(messageSize)))
				}
			})
			b.measure("pipelined publish, "+condition, pipelined, func() {
				b.publish(pipelined, messageSize, always("s.busy.x"))
			})
		}
	}
	publish("no consumers")

	inbox := must(b.nc.SubscribeSync(b.nc.NewInbox()))
	for i := range consumers {
		name, filter := fmt.Sprint("c", i), fmt.Sprintf("s.%d.%s", i, []string{"x", "*", ">"}[i%3])
		consumer := must(stream.CreateConsumer(b.ctx, jetstream.ConsumerConfig{Durable: name, FilterSubject: filter}))
		request := fmt.Appendf(nil, `{"batch":1,"expires":%d}`, timeout)
		check(b.nc.PublishRequest("$JS.API.CONSUMER.MSG.NEXT.s."+name, inbox.Subject, request))
		if i == consumers-1 {
			waitUntil(func() bool { return must(consumer.Info(b.ctx)).NumWaiting == 1 })
		}
	}
	publish("idle consumers")
	expect("messages", int(b.state(stream).Msgs), 10*(single+pipelined))

	// Every request must still be waiting.
	b.publish(consumers, messageSize, func(i int) string { return fmt.Sprintf("s.%d.x", i) })
	for range consumers {
		expect("bytes delivered to an idle consumer", len(must(inbox.NextMsg(time.Minute)).Data), messageSize)
	}
}

// pushDelivery reads a backlog through the SDK's js.Subscribe.
func pushDelivery(b *bench) {
	count := b.scaled(200_000)
	b.createStream(b.streamConfig("s"))
	b.publish(count, messageSize, always("s.x"))
	js := must(b.nc.JetStream(nats.MaxWait(time.Minute)))
	read := func(step string, option nats.SubOpt) {
		var subscription *nats.Subscription
		b.measure(step, count, func() {
			received, done := 0, make(chan struct{})
			// The SDK acknowledges when the handler returns, unless the consumer is ordered.
			subscription = must(js.Subscribe("s.x", func(message *nats.Msg) {
				received++
				expect("sequence", int(must(message.Metadata()).Sequence.Stream), received)
				if received == count {
					close(done)
				}
			}, option))
			<-done
			waitUntil(func() bool { return must(subscription.ConsumerInfo()).NumAckPending == 0 })
		})
		check(subscription.Unsubscribe())
	}
	for i := range repeats {
		read("push, durable with acks", nats.Durable(fmt.Sprint("c", i)))
		read("push, ordered", nats.OrderedConsumer())
	}
}

// drainWorkQueue acknowledges a backlog and waits until the stream is empty.
func drainWorkQueue(b *bench) {
	count := b.scaled(200_000)
	config := b.streamConfig("s")
	config.Retention = jetstream.WorkQueuePolicy
	stream := b.createStream(config)
	consumer := must(stream.CreateConsumer(b.ctx, jetstream.ConsumerConfig{Durable: "c"}))
	b.publish(count, messageSize, always("s.x"))
	b.measure("drain a work queue", count, func() {
		messages := must(consumer.Messages())
		defer messages.Stop()
		for i := range count {
			message := must(messages.Next())
			expect("sequence", int(must(message.Metadata()).Sequence.Stream), i+1)
			check(message.Ack())
		}
		waitUntil(func() bool { return b.state(stream).Msgs == 0 })
	})
}
