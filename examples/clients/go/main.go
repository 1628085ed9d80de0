// Subscribes, pulls, watches a key and reads an object with nats.go.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const name = "quickstart-go"

func main() {
	ctx := context.Background()
	nc := must(nats.Connect(cmp.Or(os.Getenv("NATS_URL"), nats.DefaultURL)))
	defer nc.Close()
	js := must(jetstream.New(nc))

	stream := must(js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Subjects: []string{name + ".>"}, Replicas: 3}))
	must(js.Publish(ctx, name+".orders", []byte("one book")))

	pushed := make(chan jetstream.Msg)
	subscriber := must(stream.CreatePushConsumer(ctx, jetstream.ConsumerConfig{DeliverSubject: nc.NewInbox()}))
	subscription := must(subscriber.Consume(func(msg jetstream.Msg) { pushed <- msg }))
	msg := <-pushed
	expect("subscribe", string(msg.Data()), "one book")
	check(msg.DoubleAck(ctx))
	subscription.Stop()

	worker := must(stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "worker"}))
	msg = must(worker.Next())
	expect("pull", string(msg.Data()), "one book")
	check(msg.DoubleAck(ctx))

	kv := must(js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: name, Replicas: 3}))
	must(kv.PutString(ctx, "color", "red"))
	watcher := must(kv.Watch(ctx, "color"))
	expect("watch current", string((<-watcher.Updates()).Value()), "red")
	<-watcher.Updates() // nil marks the end of the current values.
	must(kv.PutString(ctx, "color", "blue"))
	expect("watch update", string((<-watcher.Updates()).Value()), "blue")
	check(watcher.Stop())

	store := must(js.CreateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: name, Replicas: 3}))
	report := strings.Repeat("0123456789", 500_000)
	must(store.PutString(ctx, "report", report))
	expect("object get", must(store.GetString(ctx, "report")), report)

	check(js.DeleteStream(ctx, name))
	check(js.DeleteKeyValue(ctx, name))
	check(js.DeleteObjectStore(ctx, name))
}

func expect(step, got, want string) {
	if got != want {
		log.Fatalf("%s: got %.40q, want %.40q", step, got, want)
	}
	fmt.Println(step + ": ok")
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
