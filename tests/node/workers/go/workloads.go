package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func startOrder(nodes []jetstream.JetStream) {
	stream := name + "_ORDER"
	createStream(nodes[0], jetstream.StreamConfig{Name: stream, Subjects: []string{stream + ".>"}})
	createConsumer(nodes[0], stream, jetstream.ConsumerConfig{
		Durable: "workers", Metadata: map[string]string{"headwater.order_key": "2"},
	})
	go func() {
		for burst := 0; !reached("quiet"); burst++ {
			key := "stuck"
			if burst > 0 {
				key = fmt.Sprint("k", rand.IntN(12))
			}
			for step := range 4 {
				seq := publish(nodes[0], fmt.Sprintf("%s.%s.%d", stream, key, step), fmt.Sprint(burst, "-", step))
				record("order published", fields{"key": key, "seq": seq})
			}
			pause(60)
		}
		record("order quiet", fields{})
	}()
	for worker := range 9 {
		go work(nodes[worker%3], stream, func(message jetstream.Msg, meta *jetstream.MsgMetadata) {
			key, seq := strings.Split(message.Subject(), ".")[1], meta.Sequence.Stream
			record("order received", fields{"worker": worker, "key": key, "seq": seq, "delivery": meta.Sequence.Consumer})
			pause(10 + rand.IntN(30))
			if key == "stuck" && !reached("release") || rand.IntN(20) == 0 {
				record("order nak", fields{"worker": worker})
				_ = message.NakWithDelay(100 * time.Millisecond)
			} else {
				record("order ack", fields{"worker": worker, "seq": seq})
				ack(message)
			}
		})
	}
}

func startJobs(nodes []jetstream.JetStream) {
	stream, target := name+"_JOBS", name+"_DEAD"
	metadata := map[string]string{"headwater.dead_letter_stream": target}
	createStream(nodes[1], jetstream.StreamConfig{
		Name: stream, Subjects: []string{stream + ".>"}, Retention: jetstream.WorkQueuePolicy, MaxMsgsPerSubject: 1,
	})
	createConsumer(nodes[1], stream, jetstream.ConsumerConfig{
		Durable: "workers", FilterSubject: stream + ".*.*", MaxDeliver: 3, Metadata: metadata,
	})
	createConsumer(nodes[1], stream, jetstream.ConsumerConfig{
		Durable: "idle", FilterSubject: stream + ".evict", Metadata: metadata,
	})
	go func() {
		for n := 0; !reached("quiet"); n++ {
			kind := []string{"ack", "term", "fail", "evict"}[n%4]
			subject, payload := stream+"."+kind, fmt.Sprint("job-", n)
			if kind != "evict" {
				subject += fmt.Sprint(".", n)
			}
			seq := publish(nodes[1], subject, payload)
			record("job published", fields{"kind": kind, "subject": subject, "payload": payload, "seq": seq})
			pause(20)
		}
		record("job quiet", fields{})
	}()
	for _, js := range nodes {
		go work(js, stream, func(message jetstream.Msg, meta *jetstream.MsgMetadata) {
			confirmed := false
			switch strings.Split(message.Subject(), ".")[1] {
			case "ack":
				confirmed = ack(message)
			case "term":
				_ = message.TermWithReason("cannot parse " + string(message.Data()))
			default:
				_ = message.Nak()
			}
			record("job handled", fields{"seq": meta.Sequence.Stream, "count": meta.NumDelivered, "confirmed": confirmed})
		})
	}
	go func() {
		waitFor("target")
		letters := createStream(nodes[2], jetstream.StreamConfig{
			Name: target, Duplicates: 100 * time.Millisecond,
			Metadata: map[string]string{"headwater.dead_letters_from": stream},
		})
		waitFor("read")
		last := retry(func() (*jetstream.StreamInfo, error) { return letters.Info(ctx) }).State.LastSeq
		for seq := range last {
			letter := retry(func() (*jetstream.RawStreamMsg, error) { return letters.GetMsg(ctx, seq+1) })
			headers := map[string]string{}
			for header := range letter.Header {
				headers[header] = letter.Header.Get(header)
			}
			record("letter", fields{"subject": letter.Subject, "payload": string(letter.Data), "headers": headers})
		}
		record("letters read", fields{})
	}()
}

func startReads(nodes []jetstream.JetStream) {
	config := jetstream.KeyValueConfig{
		Bucket: name, Replicas: 3, Metadata: map[string]string{"headwater.linearizable_reads": "true"},
	}
	retry(func() (jetstream.KeyValue, error) { return nodes[0].CreateKeyValue(ctx, config) })
	var buckets []jetstream.KeyValue
	for _, js := range nodes {
		buckets = append(buckets, retry(func() (jetstream.KeyValue, error) { return js.KeyValue(ctx, name) }))
	}
	go func() {
		for n := 0; !reached("quiet"); n++ {
			pause(10)
			key, value, writer := fmt.Sprint("k", n/2), fmt.Sprint(n), n%3
			revision, err := buckets[writer].PutString(ctx, key, value)
			if err != nil {
				continue
			}
			for _, node := range []int{(writer + 1) % 3, (writer + 2) % 3} {
				entry, err := buckets[node].Get(ctx, key)
				read := fields{"node": node, "key": key, "written": []any{revision, value}}
				if err == nil {
					read["read"] = []any{entry.Revision(), string(entry.Value())}
				} else if errors.Is(err, jetstream.ErrKeyNotFound) {
					read["read"] = nil
				} else {
					continue
				}
				record("get", read)
			}
		}
	}()
}
