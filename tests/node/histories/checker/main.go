// Runs key-value clients until SIGTERM, reads every key once more, and fails unless the history is linearizable.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"
)

// For each bucket and node.
const clientsEach = 2

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	servers := flag.String("servers", "", "the URL of each node, separated by commas")
	names := flag.String("buckets", "", "empty buckets, separated by commas")
	linearizable := flag.String("linearizable", "", "the bucket whose direct gets are linearizable")
	seed := flag.Uint64("seed", 1, "determines each client's choices")
	least := flag.Int("least", 10, "successes required in each bucket, of each kind and of reads through each node")
	directory := flag.String("out", ".", "where to write the history of a key that fails")
	flag.Parse()
	urls, buckets := strings.Split(*servers, ","), strings.Split(*names, ",")
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	var workers sync.WaitGroup
	var clients []*client
	for _, bucket := range buckets {
		slots := []*slot{{name: "a"}, {name: "b"}}
		for n := range clientsEach * len(urls) {
			c, err := connect(len(clients), n%len(urls), urls[n%len(urls)], bucket)
			must(err)
			c.getsDirectly = bucket == *linearizable
			clients = append(clients, c)
			workers.Go(func() { c.work(ctx, slots, rand.New(rand.NewPCG(*seed, uint64(c.id)))) })
		}
	}
	fmt.Println("started")
	workers.Wait()

	var workload, history []operation
	for _, c := range clients {
		workload = append(workload, c.history...)
		must(c.readAgain())
		history = append(history, c.history...)
	}
	outcomes := map[outcome]int{}
	for _, op := range workload {
		outcomes[op.outcome]++
	}
	fmt.Printf("%d succeeded, %d conflicts, %d indeterminate, %d without effect\n",
		outcomes[succeeded], outcomes[conflict], outcomes[indeterminate], outcomes[failed])
	problems := append(shortfalls(workload, buckets, len(urls), *least), violations(history, *directory)...)
	if len(problems) > 0 {
		fmt.Println(strings.Join(problems, "\n"))
		os.Exit(1)
	}
}

// readAgain reads each key that the client has written, so that the loss of a write shows after its key was replaced.
func (c *client) readAgain() error {
	written := map[string]bool{}
	for _, op := range c.history {
		if op.kind != read && op.outcome == succeeded {
			written[op.key] = true
		}
	}
	for key := range written {
		for deadline := time.Now().Add(time.Minute); c.perform(read, key) != succeeded; time.Sleep(50 * time.Millisecond) {
			if time.Now().After(deadline) {
				return fmt.Errorf("%s.%s cannot be read through n%d after the last fault", c.bucket.Bucket(), key, c.node+1)
			}
		}
	}
	return nil
}
