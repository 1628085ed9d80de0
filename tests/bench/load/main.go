// Command load runs one scenario of the benchmark scripts against running servers. It fails if a result is wrong.
//
// Around each measured step it prints a line of JSON and waits for a line on standard input, so that the script can
// sample the servers' resource use.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	timeout     = 15 * time.Minute // of a whole scenario, at scale 1
	window      = 2000             // publishes in flight
	batch       = 500              // messages per fetch
	messageSize = 128
	repeats     = 3
)

var scenarios = map[string]func(*bench){
	"small":       randomBytes("128 B, 1,000 subjects", 128),
	"json":        jsonWithIDs,
	"medium":      randomBytes("1 KiB", 1<<10),
	"large":       randomBytes("16 KiB", 16<<10),
	"overwrites":  overwrites,
	"single":      singlePublishes("18 clients, one 512 B publish at a time", 18, 1),
	"spread":      singlePublishes("30 clients, one publish at a time, 100 streams", 30, 100),
	"jobs":        workQueue,
	"objects":     objects,
	"core":        corePubSub,
	"tls":         randomBytes("1 KiB over TLS", 1<<10),
	"replay":      coldReplay,
	"pull-rate":   ackingConsumer,
	"filter-rate": filteredConsumers,
	"push-rate":   pushConsumer,
	"watch-rate":  watchKeys,
	"slow-rate":   slowStreams,
	"sustained":   sustained,

	"ack":        ackLatency("2,000 msg/s", 0),
	"ack-bursts": ackLatency("2,000 msg/s beside bursts of 20 MiB", 1280),
	"thirty":     singlePublishes("30 clients, one publish at a time, 30 streams", 30, 30),
	"batches":    batches,

	"cheap":       cheapPublishes,
	"cheap-large": cheapLargePublishes,
	"bulk-1k":     bulk("256 MiB in 1 KiB", 1<<10),
	"bulk-16k":    bulk("256 MiB in 16 KiB", 16<<10),

	"subjects":  subjects,
	"idle":      idleConsumers,
	"overwrite": overwriteKeys,
	"keys":      listKeys,
	"push":      pushDelivery,
	"workqueue": drainWorkQueue,
	"streams":   manyStreams,
	"object":    largeObject,
	"publish":   publishes,

	"unordered":         consumeUnordered,
	"ordered":           consumeInOrder(uniformBacklog, orderedByKey),
	"ordered-skewed":    consumeInOrder(skewedBacklog, orderedByKey),
	"serial":            consumeInOrder(serialBacklog, jetstream.ConsumerConfig{MaxAckPending: 1}),
	"local-gets":        directGets(false),
	"linearizable-gets": directGets(true),
	"terminate":         terminateAll,
	"dead-letters":      deadLetters,
	"unlimited":         publishUpTo(0),
	"at-max-msgs":       publishUpTo(20_000),

	"grow-history": growHistory,
	"read-history": readHistory,

	"bystander":     bystander,
	"purge":         purges,
	"cold":          largeStore,
	"history":       lowerHistory,
	"listing":       listSubjects,
	"ids":           messageIDs,
	"subscriptions": subscriptions,
	"interest":      dropInterest,
}

type bench struct {
	ctx      context.Context
	urls     []string // one replica on each
	caFile   string   // empty without TLS
	scale    float64
	step     time.Duration // zero to derive it from scale
	metadata map[string]string
	random   *rand.ChaCha8
	script   *bufio.Reader
	nc       *nats.Conn
	js       jetstream.JetStream
}

func main() {
	log.SetFlags(0)
	servers := flag.String("servers", "", "comma-separated URLs of all nodes")
	scale := flag.Float64("scale", 1, "factor for every count")
	step := flag.Duration("step", 0, "length of a timed step, instead of one that follows the scale")
	metadata := flag.String("metadata", "{}", "metadata of every stream, as JSON")
	caFile := flag.String("ca", "", "certificate to trust; turns on TLS")
	flag.Parse()
	scenario, known := scenarios[flag.Arg(0)]
	if !known || *servers == "" {
		log.Fatal("usage: load -servers URLS [-scale FACTOR] [-step DURATION] [-metadata JSON] [-ca FILE] SCENARIO")
	}
	timeout := time.Duration(float64(timeout) * max(1, *scale))
	// Without a deadline, the SDK would apply its own of five seconds.
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	time.AfterFunc(timeout, func() { log.Fatalf("not finished after %v", timeout) })
	b := &bench{
		ctx:    ctx,
		urls:   strings.Split(*servers, ","),
		caFile: *caFile,
		scale:  *scale,
		step:   *step,
		random: rand.NewChaCha8([32]byte{}),
		script: bufio.NewReader(os.Stdin),
	}
	check(json.Unmarshal([]byte(*metadata), &b.metadata))
	b.connect(b.urls[0])
	scenario(b)
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect[T comparable](what string, found, expected T) {
	if found != expected {
		log.Fatalf("%s: found %v, expected %v", what, found, expected)
	}
}

func (b *bench) scaled(count int) int {
	return max(1, int(float64(count)*b.scale))
}

// outcome is the line that reports a step. Latencies are zero if they were not measured.
type outcome struct {
	Step       string  `json:"step"`
	Operations int     `json:"operations"`
	Seconds    float64 `json:"seconds"`
	P50Ms      float64 `json:"p50_ms"`
	P99Ms      float64 `json:"p99_ms"`
}

func (b *bench) measureOutcome(step string, run func() outcome) outcome {
	report := func(line outcome) {
		check(json.NewEncoder(os.Stdout).Encode(line))
		must(b.script.ReadString('\n'))
	}
	report(outcome{Step: step})
	started := time.Now()
	result := run()
	result.Step, result.Seconds = step, time.Since(started).Seconds()
	report(result)
	return result
}

func (b *bench) measure(step string, operations int, run func()) {
	b.measureOutcome(step, func() outcome {
		run()
		return outcome{Operations: operations}
	})
}

// dial returns a connection whose every error ends the scenario.
func (b *bench) dial(url string) *nats.Conn {
	options := []nats.Option{
		nats.NoReconnect(),
		nats.DisconnectErrHandler(func(_ *nats.Conn, err error) { check(err) }),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { check(err) }),
	}
	if b.caFile != "" {
		options = append(options, nats.RootCAs(b.caFile))
	}
	return must(nats.Connect(url, options...))
}

func (b *bench) connect(url string) {
	if b.nc != nil {
		b.nc.Close()
	}
	b.nc = b.dial(url)
	b.js = must(jetstream.New(b.nc))
}

// connectToLeader replaces the connection, which invalidates the handles obtained before.
func (b *bench) connectToLeader(name string) jetstream.Stream {
	var stream jetstream.Stream
	var err error
	// A node that has not yet heard of a new stream may not answer, so each is asked up to three times.
	for _, url := range slices.Repeat(b.urls, 3) {
		b.connect(url)
		stream, err = b.js.Stream(context.Background(), name)
		if err == nil && (len(b.urls) == 1 || stream.CachedInfo().Cluster.Leader == b.nc.ConnectedServerName()) {
			return stream
		}
	}
	panic(fmt.Sprintf("no node leads %s; last error: %v", name, err))
}

func (b *bench) streamConfig(name string) jetstream.StreamConfig {
	return jetstream.StreamConfig{Name: name, Subjects: []string{name + ".>"}, Replicas: len(b.urls), Metadata: b.metadata}
}

func (b *bench) createStream(config jetstream.StreamConfig) jetstream.Stream {
	must(b.js.CreateStream(b.ctx, config))
	return b.connectToLeader(config.Name)
}

func (b *bench) state(stream jetstream.Stream) jetstream.StreamState {
	return must(stream.Info(b.ctx)).State
}

func (b *bench) payload(size int) []byte {
	data := make([]byte, size)
	must(b.random.Read(data))
	return data
}

func (b *bench) publish(count, size int, subject func(int) string) {
	pipeline(count, func(i int) jetstream.PubAckFuture { return must(b.js.PublishAsync(subject(i), b.payload(size))) })
}

func pipeline(count int, send func(int) jetstream.PubAckFuture) {
	pipelineWhile(window, func(i int) bool { return i < count }, send)
}

// pipelineWhile keeps a window of publishes in flight, checks every acknowledgement and returns their number.
func pipelineWhile(window int, more func(int) bool, send func(int) jetstream.PubAckFuture) (count int) {
	await := func(publish jetstream.PubAckFuture) {
		if publish == nil {
			return
		}
		select {
		case <-publish.Ok():
		case err := <-publish.Err():
			check(err)
		}
	}
	inFlight := make([]jetstream.PubAckFuture, window)
	for ; more(count); count++ {
		await(inFlight[count%window])
		inFlight[count%window] = send(count)
	}
	for _, publish := range inFlight {
		await(publish)
	}
	return count
}

func always(subject string) func(int) string {
	return func(int) string { return subject }
}

func waitUntil(done func() bool) {
	for !done() {
		time.Sleep(10 * time.Millisecond)
	}
}
