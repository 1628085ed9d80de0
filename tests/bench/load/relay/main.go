// Command relay forwards TCP connections on loopback, and delays their bytes as a longer cable would.
package main

import (
	"bytes"
	"flag"
	"log"
	"net"
	"strings"
	"syscall"
	"time"
)

type chunk struct {
	data []byte
	due  time.Time
}

func main() {
	log.SetFlags(0)
	roundTrip := flag.Duration("round-trip", time.Millisecond, "time to add, half in each direction")
	flag.Parse()
	if flag.NArg() == 0 {
		log.Fatal("usage: relay [-round-trip DURATION] LISTEN_PORT=TARGET_PORT...")
	}
	for _, pair := range flag.Args() {
		from, to, _ := strings.Cut(pair, "=")
		listener, err := net.Listen("tcp", "127.0.0.1:"+from)
		if err != nil {
			log.Fatal(err)
		}
		go serve(listener, "127.0.0.1:"+to, *roundTrip/2)
	}
	select {}
}

func serve(listener net.Listener, target string, delay time.Duration) {
	for {
		caller, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		callee, err := net.Dial("tcp", target)
		if err != nil {
			// The node has not started yet, and its peer dials again.
			caller.Close()
			continue
		}
		go forward(caller, callee, delay)
		go forward(callee, caller, delay)
	}
}

func forward(from, to net.Conn, delay time.Duration) {
	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		buffer := make([]byte, 256<<10)
		for {
			count, err := from.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{bytes.Clone(buffer[:count]), time.Now().Add(delay)}
		}
	}()
	defer to.Close()
	for chunk := range chunks {
		// time.Sleep rounds up to a millisecond. A signal ends this sleep early.
		for left := time.Until(chunk.due); left > 0; left = time.Until(chunk.due) {
			pause := syscall.NsecToTimespec(left.Nanoseconds())
			_ = syscall.Nanosleep(&pause, nil)
		}
		if _, err := to.Write(chunk.data); err != nil {
			from.Close()
		}
	}
}
