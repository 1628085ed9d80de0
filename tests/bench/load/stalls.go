package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"log"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// The scenarios of stalls.py. Each step is a request whose cost grows with the amount of data.

const smallMessage = 16

func (b *bench) measurePurge(step string, stream jetstream.Stream, removed int, options ...jetstream.StreamPurgeOpt) {
	before := int(b.state(stream).Msgs)
	b.measure(step, removed, func() { check(stream.Purge(b.ctx, options...)) })
	expect("messages after "+step, int(b.state(stream).Msgs), before-removed)
}

func purges(b *bench) {
	count := 2000 * b.scaled(1500)
	stream := b.createStream(b.streamConfig("s"))
	subject := func(i int) string { return fmt.Sprintf("s.%d.%d", i%2, i%1000) }
	b.measure("no request", 0, func() { time.Sleep(3 * time.Second) })
	b.measure("publish at full speed", count, func() { b.publish(count, smallMessage, subject) })
	b.measurePurge("purge half by sequence", stream, count/2, jetstream.WithPurgeSequence(uint64(count/2+1)))
	b.publish(count/2, smallMessage, subject)
	b.measurePurge("purge half by filter", stream, count/2, jetstream.WithPurgeSubject("s.1.*"))
	config := b.streamConfig("s")
	config.MaxAge = time.Second
	b.measure("lower max_age", count/2, func() {
		must(b.js.UpdateStream(b.ctx, config))
		waitUntil(func() bool { return b.state(stream).Msgs == 0 })
	})
}

func largeStore(b *bench) {
	count := batch * b.scaled(2000)
	stream := b.createStream(b.streamConfig("s"))
	b.publish(count, 1024, always("s.x"))
	// stalls.py evicts the stores from the page cache before a step with this prefix.
	b.measure("cold read of 1 KiB messages", count, func() {
		messages := must(must(stream.OrderedConsumer(b.ctx, jetstream.OrderedConsumerConfig{})).Messages())
		defer messages.Stop()
		for i := range count {
			expect("sequence", int(must(must(messages.Next()).Metadata()).Sequence.Stream), i+1)
		}
	})
	b.measurePurge("cold purge with keep, 1 KiB messages", stream, count-10, jetstream.WithPurgeKeep(10))
}

func lowerHistory(b *bench) {
	keys := b.scaled(135_000)
	config := b.streamConfig("s")
	stream := b.createStream(config)
	b.publish(10*keys, smallMessage, func(i int) string { return "s." + strconv.Itoa(i%keys) })
	config.MaxMsgsPerSubject = 1
	b.measure("lower max_msgs_per_subject", 10*keys, func() { must(b.js.UpdateStream(b.ctx, config)) })
	expect("messages", int(b.state(stream).Msgs), keys)
}

func listSubjects(b *bench) {
	const pageSize = 100_000
	count := b.scaled(1_000_000)
	b.createStream(b.streamConfig("s"))
	b.measure("publish to distinct subjects", count, func() {
		b.publish(count, smallMessage, func(i int) string { return "s." + strconv.Itoa(i) })
	})
	b.measure("STREAM.INFO with subjects, first and middle page", count, func() {
		for _, offset := range []int{0, count / 2} {
			request := fmt.Appendf(nil, `{"subjects_filter":">","offset":%d}`, offset)
			var page struct {
				Total int
				State jetstream.StreamState
			}
			check(json.Unmarshal(must(b.nc.RequestWithContext(b.ctx, "$JS.API.STREAM.INFO.s", request)).Data, &page))
			expect("total subjects", page.Total, count)
			expect("subjects on the page", len(page.State.Subjects), min(pageSize, count-offset))
		}
	})
	b.measure("delete a stream of distinct subjects", count, func() { check(b.js.DeleteStream(b.ctx, "s")) })
}

func messageIDs(b *bench) {
	count := b.scaled(2_000_000)
	config := b.streamConfig("s")
	config.Duplicates = time.Hour
	b.createStream(config)
	id := func(i int) jetstream.PublishOpt { return jetstream.WithMsgID("order-" + strconv.Itoa(i)) }
	b.measure("publish with Nats-Msg-Id", count, func() {
		pipeline(count, func(i int) jetstream.PubAckFuture {
			return must(b.js.PublishAsync("s.x", b.payload(smallMessage), id(i)))
		})
	})
	expect("first id is a duplicate", must(b.js.Publish(b.ctx, "s.x", nil, id(0))).Duplicate, true)
}

// subscriptions uses a plain socket, because the SDK's own cost per subscription would hide the server's.
func subscriptions(b *bench) {
	count := b.scaled(500_000)
	socket := must(net.Dial("tcp", strings.TrimPrefix(b.urls[0], "nats://")))
	b.measure("subscribe from one client", count, func() {
		out := bufio.NewWriter(socket)
		must(out.WriteString("CONNECT {\"verbose\":false}\r\n"))
		for i := range count {
			must(fmt.Fprintf(out, "SUB device.%d.commands %d\r\n", i, i))
		}
		must(fmt.Fprintf(out, "PUB device.%d.commands 0\r\n\r\n", count-1))
		check(out.Flush())
		for in, line := bufio.NewReader(socket), ""; !strings.HasPrefix(line, "MSG"); {
			if line = must(in.ReadString('\n')); strings.HasPrefix(line, "-ERR") {
				log.Fatal(line)
			}
		}
	})
	b.measure("disconnect that client", count, func() { check(socket.Close()) })
}

func dropInterest(b *bench) {
	count := b.scaled(1_000_000)
	config := b.streamConfig("s")
	config.Retention = jetstream.InterestPolicy
	stream := b.createStream(config)
	for name, filter := range map[string]string{"all": "", "odd": "s.1"} {
		must(stream.CreateConsumer(b.ctx, jetstream.ConsumerConfig{Durable: name, FilterSubject: filter}))
	}
	b.publish(count, smallMessage, func(i int) string { return "s." + strconv.Itoa(i%2) })
	b.measure("delete a consumer of an interest stream", count, func() {
		check(stream.DeleteConsumer(b.ctx, "all"))
		waitUntil(func() bool { return int(b.state(stream).Msgs) == count/2 })
	})
}
