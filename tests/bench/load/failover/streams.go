package main

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	// A stream's subject is its name.
	feedStream, plainStream, idStream = "FEED", "PLAIN", "IDS"

	watchedBucket, readBucket, objectBucket = "WATCHED", "READ", "OBJECTS"

	itemName     = "item"
	messageSize  = 128
	feedInterval = 5 * time.Millisecond
)

var (
	epoch  = time.Now()
	value  = randomBytes(messageSize)
	object = randomBytes(4 << 20)
)

func randomBytes(size int) []byte {
	data := make([]byte, size)
	must(rand.NewChaCha8([32]byte{}).Read(data))
	return data
}

// newPayload returns a payload that is unique in its stream, and that holds the time at which it was made.
func newPayload() []byte {
	return append(binary.BigEndian.AppendUint64(nil, uint64(time.Since(epoch))), value[8:]...)
}

func publishedAt(payload string) time.Time {
	return epoch.Add(time.Duration(binary.BigEndian.Uint64([]byte(payload))))
}

func (t *trial) createStreams(metadata map[string]string) []string {
	for _, name := range []string{feedStream, plainStream, idStream} {
		config := jetstream.StreamConfig{Name: name, Subjects: []string{name}, Replicas: 3, Metadata: metadata}
		retry(func() (jetstream.Stream, error) { return t.admin.CreateStream(ctx, config) })
	}
	createBucket := func(name string) jetstream.KeyValue {
		config := jetstream.KeyValueConfig{Bucket: name, Replicas: 3, Metadata: metadata}
		return retry(func() (jetstream.KeyValue, error) { return t.admin.CreateKeyValue(ctx, config) })
	}
	createBucket(watchedBucket)
	bucket := createBucket(readBucket)
	retry(func() (uint64, error) { return bucket.Put(ctx, itemName, value) })
	config := jetstream.ObjectStoreConfig{Bucket: objectBucket, Replicas: 3, Metadata: metadata}
	store := retry(func() (jetstream.ObjectStore, error) { return t.admin.CreateObjectStore(ctx, config) })
	retry(func() (*jetstream.ObjectInfo, error) { return store.PutBytes(ctx, itemName, object) })
	return []string{feedStream, plainStream, idStream, "KV_" + watchedBucket, "KV_" + readBucket, "OBJ_" + objectBucket}
}

// feed publishes what the consumers and the watcher read. It never waits for an answer and never repeats a publish.
func (t *trial) feed() {
	nc := t.connect(&record{}).Conn()
	// Nobody listens there: the ledger says what was stored.
	inbox := nc.NewInbox()
	ticks, count := time.Tick(feedInterval), 0
	t.loop(func() {
		<-ticks
		count++
		_ = nc.PublishRequest(feedStream, inbox, newPayload())
		// Every key is new, because a watcher may skip a value that was overwritten.
		_ = nc.PublishRequest(fmt.Sprintf("$KV.%s.%d", watchedBucket, count), inbox, newPayload())
	})
}
