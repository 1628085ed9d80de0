package main

import (
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func keySubject(key int) string {
	return "$KV.bench." + strconv.Itoa(key)
}

func (b *bench) filledBucket(keys, size int) (jetstream.KeyValue, jetstream.Stream) {
	must(b.js.CreateKeyValue(b.ctx, jetstream.KeyValueConfig{Bucket: "bench", Replicas: len(b.urls), Metadata: b.metadata}))
	stream := b.connectToLeader("KV_bench")
	b.publish(keys, size, keySubject)
	return must(b.js.KeyValue(b.ctx, "bench")), stream
}

// overwriteKeys puts random existing keys, so that each put removes a message somewhere in the stream.
func overwriteKeys(b *bench) {
	const size = 256
	keys, single, pipelined := b.scaled(100_000), b.scaled(3000), b.scaled(20_000)
	bucket, stream := b.filledBucket(keys, size)
	random := rand.New(b.random)
	for range repeats {
		b.measure("overwrite keys, pipelined", pipelined, func() {
			b.publish(pipelined, size, func(int) string { return keySubject(random.IntN(keys)) })
		})
		b.measure("overwrite keys, one at a time", single, func() {
			for range single {
				must(bucket.Put(b.ctx, strconv.Itoa(random.IntN(keys)), b.payload(size)))
			}
		})
	}
	state := b.state(stream)
	expect("messages", int(state.Msgs), keys)
	expect("last sequence", int(state.LastSeq), keys+repeats*(single+pipelined))
}

func listKeys(b *bench) {
	keys := b.scaled(1_000_000)
	bucket, _ := b.filledBucket(keys, messageSize)
	for range repeats {
		listed := 0
		b.measure("list keys", keys, func() {
			for key := range must(bucket.ListKeys(b.ctx)).Keys() {
				expect("key", must(strconv.Atoi(key)), listed)
				listed++
			}
		})
		expect("keys", listed, keys)
	}
}

// pacedReader stays at most 64 MiB ahead of the stream. The SDK alone would send more than nats-server buffers.
type pacedReader struct {
	io.Reader
	stored        func() int
	read, allowed int
}

func (r *pacedReader) Read(p []byte) (int, error) {
	const window = 64 << 20
	if r.read >= r.allowed {
		waitUntil(func() bool {
			r.allowed = r.stored() + window
			return r.allowed-r.read >= window/4
		})
	}
	n, err := r.Reader.Read(p)
	r.read += n
	return n, err
}

// largeObject puts and gets 1 GiB. The SDK verifies the SHA-256 of what it gets.
func largeObject(b *bench) {
	const chunkSize = 128 << 10
	chunks := b.scaled(8192)
	size := int64(chunks) * chunkSize
	config := jetstream.ObjectStoreConfig{Bucket: "bench", Replicas: len(b.urls), Metadata: b.metadata}
	must(b.js.CreateObjectStore(b.ctx, config))
	stream := b.connectToLeader("OBJ_bench")
	store := must(b.js.ObjectStore(b.ctx, "bench"))
	b.measure("put an object", chunks, func() {
		source := &pacedReader{Reader: io.LimitReader(b.random, size), stored: func() int {
			return int(must(stream.Info(b.ctx)).State.Bytes)
		}}
		info := must(store.Put(b.ctx, jetstream.ObjectMeta{Name: "object"}, source))
		expect("chunks", int(info.Chunks), chunks)
	})
	// A follower may answer the SDK's request for the object's metadata.
	waitUntil(func() bool {
		cluster := must(stream.Info(b.ctx)).Cluster
		return cluster == nil || !slices.ContainsFunc(cluster.Replicas, func(p *jetstream.PeerInfo) bool { return p.Lag > 0 })
	})
	time.Sleep(time.Second)
	b.measure("get an object", chunks, func() {
		expect("bytes", must(io.Copy(io.Discard, must(store.Get(b.ctx, "object")))), size)
	})
}
