package main

import (
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const ledgerReaders = 32

// ledger reads what the streams hold from their leaders, one sequence at a time and without a consumer.
type ledger struct {
	nc *nats.Conn
	// The payload of each sequence, from 1. Empty if there is no such message.
	payloads map[string][]string
}

type apiReply struct {
	Error   *jetstream.APIError
	State   jetstream.StreamState
	Message struct{ Data []byte }
}

func newLedger(nc *nats.Conn) *ledger {
	return &ledger{nc, map[string][]string{}}
}

// read returns the stream's payloads, and asks only for those that it has not read before.
func (l *ledger) read(stream string) []string {
	known := len(l.payloads[stream])
	last := int(l.request("STREAM.INFO."+stream, "").State.LastSeq)
	payloads := append(l.payloads[stream], make([]string, max(0, last-known))...)
	var readers sync.WaitGroup
	for reader := range ledgerReaders {
		readers.Go(func() {
			for i := known + reader; i < last; i += ledgerReaders {
				payloads[i] = string(l.request("STREAM.MSG.GET."+stream, fmt.Sprintf(`{"seq":%d}`, i+1)).Message.Data)
			}
		})
	}
	readers.Wait()
	l.payloads[stream] = payloads
	return payloads
}

func (l *ledger) request(subject, body string) apiReply {
	return retry(func() (reply apiReply, err error) {
		msg, err := l.nc.Request("$JS.API."+subject, []byte(body), 2*time.Second)
		if err == nil {
			err = json.Unmarshal(msg.Data, &reply)
		}
		if err == nil && reply.Error != nil && reply.Error.ErrorCode != jetstream.JSErrCodeMessageNotFound {
			err = reply.Error
		}
		return reply, err
	})
}
