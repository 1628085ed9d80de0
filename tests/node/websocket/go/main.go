// Command client drives a server with nats.go, over whatever transport its URL names.
package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

var (
	url      = flag.String("url", "ws://127.0.0.1:8080", "the server")
	ca       = flag.String("ca", "", "the CA of the server's certificate")
	compress = flag.Bool("compress", false, "ask for compression")
	count    = flag.Int("count", 1000, "messages")
	size     = flag.Int("size", 1024, "bytes of a message")
)

const (
	windowBytes = 4 << 20
	patience    = time.Minute
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connect() *nats.Conn {
	options := []nats.Option{nats.Compression(*compress), nats.ReconnectWait(50 * time.Millisecond), nats.MaxReconnects(-1)}
	if *ca != "" {
		options = append(options, nats.RootCAs(*ca))
	}
	return must(nats.Connect(*url, options...))
}

// records is seeded JSON, which compresses about as well as real events do.
var records = func() []byte {
	random, all := rand.New(rand.NewPCG(1, 2)), []byte{}
	for len(all) < 4<<20 {
		all = fmt.Appendf(all, `{"order":"%016x","customer":%d,"total":%.2f,"state":"paid"},`,
			random.Uint64(), random.IntN(1e6), random.Float64()*1000)
	}
	return all
}()

func payload(n int) []byte {
	start := n * *size % (len(records) - *size)
	return records[start : start+*size]
}

// core prints the seconds in which one subscriber gets every message of one publisher, in order.
func core() {
	publisher, subscriber := connect(), connect()
	step, received := max(windowBytes / *size / 4, 1), 0
	progress := make(chan struct{}, 8)
	subscription := must(subscriber.Subscribe("core", func(msg *nats.Msg) {
		if !bytes.Equal(msg.Data, payload(received)) {
			log.Fatalf("message %d differs", received)
		}
		if received++; received%step == 0 || received == *count {
			progress <- struct{}{}
		}
	}))
	check(subscription.SetPendingLimits(-1, -1))
	check(subscriber.Flush())
	await := func() {
		select {
		case <-progress:
		case <-time.After(patience):
			log.Fatal("messages are missing")
		}
	}
	start, open := time.Now(), 0
	for n := range *count {
		if n%step == 0 {
			if open++; open > 4 {
				await()
				open--
			}
		}
		check(publisher.Publish("core", payload(n)))
	}
	for range open {
		await()
	}
	fmt.Println(time.Since(start).Seconds())
}

// ledger stores each message once in a replicated stream, whatever happens to its node, and reads all back.
func ledger() {
	conn := connect()
	js := must(jetstream.New(conn))
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	retry := func(try func(context.Context) error) {
		for {
			attempt, done := context.WithTimeout(ctx, 2*time.Second)
			err := try(attempt)
			done()
			if err == nil {
				return
			} else if ctx.Err() != nil {
				log.Fatal(err)
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
	var stream jetstream.Stream
	retry(func(ctx context.Context) (err error) {
		stream, err = js.CreateStream(ctx, jetstream.StreamConfig{Name: "LEDGER", Replicas: 3})
		return err
	})
	for len(conn.DiscoveredServers()) < 2 && ctx.Err() == nil {
		time.Sleep(50 * time.Millisecond)
	}
	fmt.Println("publishing")
	// It goes on until it has moved to another node, and for count messages after that.
	total := 0
	for left := *count; left > 0; total++ {
		retry(func(ctx context.Context) error {
			_, err := js.Publish(ctx, "LEDGER", payload(total), jetstream.WithMsgID(fmt.Sprint(total)))
			return err
		})
		if conn.Stats().Reconnects > 0 {
			left--
		}
	}
	messages := must(must(stream.OrderedConsumer(ctx, jetstream.OrderedConsumerConfig{})).Messages())
	for n := range total {
		msg := must(messages.Next(jetstream.NextContext(ctx)))
		if meta := must(msg.Metadata()); !bytes.Equal(msg.Data(), payload(n)) || meta.Sequence.Stream != uint64(n+1) {
			log.Fatalf("message %d differs", n)
		}
	}
	if stored := must(stream.Info(ctx)).State.Msgs; stored != uint64(total) {
		log.Fatalf("%d messages are stored, and %d were acknowledged", stored, total)
	}
	fmt.Println("complete at", conn.ConnectedUrl())
}

func main() {
	flag.Parse()
	switch flag.Arg(0) {
	case "core":
		core()
	case "ledger":
		ledger()
	default:
		log.Fatal("usage: client [FLAGS] core|ledger")
	}
}
