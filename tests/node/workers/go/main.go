// Runs the workloads of ../client.py with nats.go. That file describes the arguments, the stages and the ledger.
package main

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

type fields = map[string]any

var (
	ctx        = context.Background()
	name       = os.Args[1]
	directory  = os.Args[2]
	urls       = strings.Split(os.Args[3], ",")
	ledger     = json.NewEncoder(must(os.Create(filepath.Join(directory, name+".ledger"))))
	ledgerLock sync.Mutex
)

func main() {
	var roaming, pinned []jetstream.JetStream
	for _, url := range urls {
		roaming = append(roaming, connect(url))
		pinned = append(pinned, connect(url, nats.IgnoreDiscoveredServers(), nats.ReconnectBufSize(-1)))
	}
	startOrder(roaming)
	startJobs(roaming)
	startReads(pinned)
	record("started", fields{})
	select {}
}

func connect(url string, options ...nats.Option) jetstream.JetStream {
	options = append(options, nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond), nats.ReconnectJitter(0, 0))
	return must(jetstream.New(must(nats.Connect(url, options...)), jetstream.WithDefaultTimeout(time.Second)))
}

func record(event string, values fields) {
	ledgerLock.Lock()
	defer ledgerLock.Unlock()
	values["event"] = event
	check(ledger.Encode(values))
}

func reached(stage string) bool {
	_, err := os.Stat(filepath.Join(directory, stage))
	return err == nil
}

func waitFor(stage string) {
	for !reached(stage) {
		pause(20)
	}
}

func pause(milliseconds int) {
	time.Sleep(time.Duration(milliseconds) * time.Millisecond)
}

// retry repeats a request until it succeeds, and prints each error for the report of a failed test.
func retry[T any](request func() (T, error)) T {
	for {
		value, err := request()
		if err == nil {
			return value
		}
		println(err.Error())
		pause(50)
	}
}

func createStream(js jetstream.JetStream, config jetstream.StreamConfig) jetstream.Stream {
	config.Replicas = 3
	return retry(func() (jetstream.Stream, error) { return js.CreateStream(ctx, config) })
}

func createConsumer(js jetstream.JetStream, stream string, config jetstream.ConsumerConfig) {
	config.AckWait = 2 * time.Second
	retry(func() (jetstream.Consumer, error) { return js.CreateConsumer(ctx, stream, config) })
}

// publish uses the payload as the message id, so that a retry stores nothing twice.
func publish(js jetstream.JetStream, subject, payload string) uint64 {
	return retry(func() (*jetstream.PubAck, error) {
		message := &nats.Msg{Subject: subject, Data: []byte(payload), Header: nats.Header{"Trace": {payload}}}
		return js.PublishMsg(ctx, message, jetstream.WithMsgID(payload))
	}).Sequence
}

func work(js jetstream.JetStream, stream string, handle func(jetstream.Msg, *jetstream.MsgMetadata)) {
	consumer := retry(func() (jetstream.Consumer, error) { return js.Consumer(ctx, stream, "workers") })
	for {
		if message, err := consumer.Next(jetstream.FetchMaxWait(time.Second)); err == nil {
			handle(message, must(message.Metadata()))
		} else {
			pause(50)
		}
	}
}

// ack reports whether the server replied to the ack.
func ack(message jetstream.Msg) bool {
	limited, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return message.DoubleAck(limited) == nil
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
