package main

import (
	"bytes"
	"errors"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	// After an error, so that a loop does not spin.
	errorBackoff = 50 * time.Millisecond
	// Between reads, which would otherwise take all the CPU.
	getInterval    = 2 * time.Millisecond
	objectInterval = 20 * time.Millisecond
)

// Each program gets its own connection, and returns once it runs. failover_app_rows.py has the same names.
var programs = map[string]func(*trial, jetstream.JetStream, *record){
	"consume":       consume,
	"fetch":         fetch,
	"ordered":       ordered,
	"watch":         watch,
	"publish-plain": publishPlain,
	"publish-id":    publishWithID,
	"get":           get,
	"object":        readObject,
}

func receive(r *record, msg jetstream.Msg) {
	r.succeedWith(must(msg.Metadata()).Sequence.Stream, msg.Data())
}

func receiveAndAck(r *record, msg jetstream.Msg) {
	receive(r, msg)
	if err := msg.Ack(); err != nil {
		r.fail(err)
	}
}

func startConsuming(consumer jetstream.Consumer, r *record, handler func(*record, jetstream.Msg)) {
	notices := jetstream.ConsumeErrHandler(func(_ jetstream.ConsumeContext, err error) { r.notice(err) })
	must(consumer.Consume(func(msg jetstream.Msg) { handler(r, msg) }, notices))
}

func consume(t *trial, js jetstream.JetStream, r *record) {
	r.audit = r.atLeastOnce(feedStream)
	startConsuming(t.durable(js, "consume"), r, receiveAndAck)
}

func fetch(t *trial, js jetstream.JetStream, r *record) {
	r.audit = r.atLeastOnce(feedStream)
	consumer := t.durable(js, "fetch")
	// It outlives the feed, like the other consumers.
	go func() {
		for {
			batch, err := consumer.Fetch(10)
			if err == nil {
				for msg := range batch.Messages() {
					receiveAndAck(r, msg)
				}
				err = batch.Error()
			}
			backOff(r, err)
		}
	}()
}

func ordered(t *trial, js jetstream.JetStream, r *record) {
	r.audit = r.onceInOrder(feedStream)
	startConsuming(t.orderedConsumer(js), r, receive)
}

func watch(t *trial, js jetstream.JetStream, r *record) {
	r.audit = r.onceInOrder("KV_" + watchedBucket)
	watcher := t.watcher(js)
	go func() {
		for entry := range watcher.Updates() {
			if entry != nil {
				r.succeedWith(entry.Revision(), entry.Value())
			}
		}
		r.fail(errors.New("the watcher was closed"))
	}()
}

// publishPlain never repeats a publish, so a message that is stored twice is the server's doing.
func publishPlain(t *trial, js jetstream.JetStream, r *record) {
	r.audit = r.storedOnce(plainStream)
	t.loop(func() {
		payload := newPayload()
		if ack, err := js.Publish(ctx, plainStream, payload); !backOff(r, err) {
			r.succeedWith(ack.Sequence, payload)
		}
	})
}

// publishWithID repeats a publish until it is acknowledged, which is what the id is for.
func publishWithID(t *trial, js jetstream.JetStream, r *record) {
	r.audit = r.storedOnce(idStream)
	id, payload := 0, newPayload()
	t.loop(func() {
		if ack, err := js.Publish(ctx, idStream, payload, jetstream.WithMsgID(strconv.Itoa(id))); !backOff(r, err) {
			r.succeedWith(ack.Sequence, payload)
			id, payload = id+1, newPayload()
		}
	})
}

func get(t *trial, js jetstream.JetStream, r *record) {
	bucket := retry(func() (jetstream.KeyValue, error) { return js.KeyValue(ctx, readBucket) })
	t.loop(func() {
		if entry, err := bucket.Get(ctx, itemName); !backOff(r, err) {
			r.succeedReading(bytes.Equal(entry.Value(), value))
		}
		time.Sleep(getInterval)
	})
}

func readObject(t *trial, js jetstream.JetStream, r *record) {
	store := retry(func() (jetstream.ObjectStore, error) { return js.ObjectStore(ctx, objectBucket) })
	t.loop(func() {
		if data, err := store.GetBytes(ctx, itemName); !backOff(r, err) {
			r.succeedReading(bytes.Equal(data, object))
		}
		time.Sleep(objectInterval)
	})
}

// backOff records an error and waits. It returns whether there was one.
func backOff(r *record, err error) bool {
	if err != nil {
		r.fail(err)
		time.Sleep(errorBackoff)
	}
	return err != nil
}
