// Command failover runs small nats.go programs with default settings side by side, while failover.py injects a fault.
//
// It reads one command a line from standard input, and answers each with a line of JSON:
//
//	create        creates the streams, and answers with their names
//	start [NODE]  starts the programs, with their consumers on NODE, and waits until all are steady
//	begin         marks the beginning of the fault
//	await MIN MAX waits MIN seconds and until all are steady, at most MAX seconds, and marks the end of the fault
//	report        stops the programs, and answers with what each saw
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	warmUpTimeout = 30 * time.Second
	// The programs run this long after the fault, so that they meet whatever a returning leader still sends.
	aftermath = 2 * time.Second
	// A message is missing if it is not delivered this long after the feed has stopped.
	deliveryTimeout = 5 * time.Second
)

// It has no deadline, so the SDK applies its own.
var ctx = context.Background()

type trial struct {
	servers string
	// The node that will fail. Empty if every node will.
	target       string
	admin        jetstream.JetStream
	records      map[string]*record
	began, ended time.Time
	// Closing stop ends the feeds and the loops that send one request at a time.
	stop  chan struct{}
	loops sync.WaitGroup
}

func main() {
	log.SetFlags(0)
	servers := flag.String("servers", "", "comma-separated URLs that the programs connect to")
	metadataJSON := flag.String("metadata", "{}", "metadata of every stream, as JSON")
	flag.Parse()
	if *servers == "" {
		log.Fatal("usage: failover -servers URLS [-metadata JSON]")
	}
	var metadata map[string]string
	check(json.Unmarshal([]byte(*metadataJSON), &metadata))
	t := &trial{servers: *servers, records: map[string]*record{}, stop: make(chan struct{})}
	t.admin = t.connect(&record{})
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var answer any
		switch words := strings.Split(input.Text(), " "); {
		case words[0] == "create":
			answer = t.createStreams(metadata)
		case words[0] == "start":
			t.start(strings.Join(words[1:], ""))
		case words[0] == "begin":
			t.began = time.Now()
		case words[0] == "await" && len(words) == 3:
			t.await(seconds(words[1]), seconds(words[2]))
			t.ended = time.Now()
		case words[0] == "report":
			answer = t.report()
		default:
			log.Fatalf("unknown command %q", input.Text())
		}
		check(json.NewEncoder(os.Stdout).Encode(answer))
	}
}

// connect sets only one option: a handler for the errors that the SDK would otherwise print.
func (t *trial) connect(r *record) jetstream.JetStream {
	handler := nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { r.notice(err) })
	return must(jetstream.New(must(nats.Connect(t.servers, handler))))
}

func (t *trial) start(target string) {
	t.target = target
	for name, program := range programs {
		r := &record{}
		t.records[name] = r
		program(t, t.connect(r), r)
	}
	t.feed()
	if unsteady := t.await(steadyPeriod, warmUpTimeout); len(unsteady) > 0 {
		log.Fatalf("not steady before the fault: %s", strings.Join(unsteady, ", "))
	}
}

// await returns the programs that are not steady in the end.
func (t *trial) await(shortest, longest time.Duration) []string {
	deadline := time.Now().Add(longest)
	for time.Sleep(shortest); ; time.Sleep(100 * time.Millisecond) {
		var unsteady []string
		for name, r := range t.records {
			if !r.isSteady() {
				unsteady = append(unsteady, name)
			}
		}
		if len(unsteady) == 0 || time.Now().After(deadline) {
			return unsteady
		}
	}
}

func (t *trial) report() map[string]outcome {
	time.Sleep(aftermath)
	close(t.stop)
	deadline := time.Now().Add(deliveryTimeout)
	t.loops.Wait()
	ledger := newLedger(t.admin.Conn())
	for {
		isLast, isClean := time.Now().After(deadline), true
		outcomes := map[string]outcome{}
		for name, r := range t.records {
			result := r.outcome(t.began, t.ended)
			if r.audit != nil {
				r.audit(ledger, deadline, &result)
			}
			outcomes[name], isClean = result, isClean && result.Problem == ""
		}
		if isClean || isLast {
			return outcomes
		}
		time.Sleep(250 * time.Millisecond)
	}
}

// loop calls step until the trial stops.
func (t *trial) loop(step func()) {
	t.loops.Go(func() {
		for {
			select {
			case <-t.stop:
				return
			default:
				step()
			}
		}
	})
}

func seconds(text string) time.Duration {
	return time.Duration(must(strconv.ParseFloat(text, 64)) * float64(time.Second))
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

// retry is for the steps around the measurement. It repeats one until it succeeds, for up to a minute.
func retry[T any](step func() (T, error)) T {
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		if value, err := step(); err == nil || time.Now().After(deadline) {
			return must(value, err)
		}
	}
}
