package main

import (
	"bytes"
	"fmt"
	"net"
	"strings"

	"github.com/nats-io/nats.go/jetstream"
)

// The workload of shards.py. An SDK would need more CPU than the server, so the client writes prepared bytes.

func cheapPublishes(b *bench) { publishPrepared(b, "128 B to 8 streams", messageSize, 250) }

func cheapLargePublishes(b *bench) { publishPrepared(b, "16 KiB to 8 streams", 16<<10, 16) }

func publishPrepared(b *bench, step string, size, burst int) {
	const connections, streamCount, burstsAhead = 8, 8, 4
	var configs []jetstream.StreamConfig
	for _, name := range numbered("s%d", streamCount) {
		config := b.limitedConfig(name)
		config.MaxBytes /= streamCount
		configs = append(configs, config)
	}
	streams, clients := b.createStreams(configs...), b.clients(connections)
	sockets, bursts := make([]net.Conn, connections), make([][][]byte, connections)
	for _, c := range clients {
		sockets[c.id] = must(net.Dial("tcp", strings.TrimPrefix(b.urls[c.id%len(b.urls)], "nats://")))
		must(fmt.Fprintf(sockets[c.id], "CONNECT {\"verbose\":false}\r\nSUB ack.%d.* 1\r\n", c.id))
		for info := []byte{0}; info[0] != '\n'; {
			must(sockets[c.id].Read(info))
		}
		for n := range 16 * streamCount {
			var publishes []byte
			for i := range burst {
				publishes = fmt.Appendf(publishes, "PUB s%d.device.%d ack.%d.%d %d\r\n%s\r\n",
					n%streamCount, c.random.IntN(1000), c.id, i, size, c.payload(size))
			}
			bursts[c.id] = append(bursts[c.id], publishes)
		}
	}
	publish := func(c *client, more func() bool) (sent int) {
		buffer, lines := make([]byte, 64<<10), 0
		awaitAcks := func(count int) {
			// An acknowledgement has two lines. A rejection shows when the stored messages are counted.
			for lines < 2*count {
				lines += bytes.Count(buffer[:must(sockets[c.id].Read(buffer))], []byte{'\n'})
			}
		}
		for ; more(); sent += burst {
			awaitAcks(sent - burstsAhead*burst)
			must(sockets[c.id].Write(pick(c, bursts[c.id])))
		}
		awaitAcks(sent)
		return sent
	}
	for b.state(streams[0]).FirstSeq <= 1 {
		runFor(b.stepDuration()/4, clients, publish)
	}
	b.saturate(step, b.stepDuration(), streams, clients, publish)
}
