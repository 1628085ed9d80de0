package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	requestTimeout = time.Second
	// A key is replaced at either limit. The search is exponential in a key's indeterminate writes.
	answersPerKey       = 60
	indeterminatePerKey = 6
)

var epoch = time.Now()

// A slot names the key that a bucket's clients currently contend for.
type slot struct {
	sync.Mutex
	name                               string
	generation, answers, indeterminate int
}

func (s *slot) key() string {
	s.Lock()
	defer s.Unlock()
	if s.answers >= answersPerKey || s.indeterminate >= indeterminatePerKey {
		s.generation, s.answers, s.indeterminate = s.generation+1, 0, 0
	}
	return fmt.Sprintf("%s%d", s.name, s.generation)
}

func (s *slot) count(result outcome) {
	s.Lock()
	defer s.Unlock()
	if result == indeterminate {
		s.indeterminate++
	} else if result != failed {
		s.answers++
	}
}

// A client uses one bucket through one node, one request at a time.
type client struct {
	id, node int
	conn     *nats.Conn
	bucket   jetstream.KeyValue
	// The bucket has headwater.linearizable_reads, so the client reads with the SDK's Get.
	getsDirectly bool
	// The last revision of each key that this client has seen.
	seen    map[string]uint64
	history []operation
}

func connect(id, node int, url, bucket string) (*client, error) {
	conn, err := nats.Connect(url, nats.IgnoreDiscoveredServers(), nats.Timeout(5*time.Second), nats.MaxReconnects(-1),
		nats.ReconnectWait(50*time.Millisecond), nats.ReconnectJitter(0, 0), nats.ReconnectBufSize(-1))
	if err != nil {
		return nil, err
	}
	js, err := jetstream.New(conn, jetstream.WithDefaultTimeout(30*time.Second))
	if err != nil {
		return nil, err
	}
	kv, err := js.KeyValue(context.Background(), bucket)
	return &client{id: id, node: node, conn: conn, bucket: kv, seen: map[string]uint64{}}, err
}

func (c *client) work(ctx context.Context, slots []*slot, dice *rand.Rand) {
	for ctx.Err() == nil {
		time.Sleep(time.Duration(dice.IntN(20_000)) * time.Microsecond)
		if !c.conn.IsConnected() {
			continue
		}
		slot := slots[dice.IntN(len(slots))]
		key, kind := slot.key(), []kind{put, update, update, read, read}[dice.IntN(5)]
		if kind == update && c.seen[key] == 0 {
			kind = create
		}
		slot.count(c.perform(kind, key))
	}
}

func (c *client) perform(kind kind, key string) outcome {
	op := operation{client: c.id, node: c.node, bucket: c.bucket.Bucket(), key: key, kind: kind}
	if kind != read {
		op.value = fmt.Sprintf("%d-%d", c.id, len(c.history))
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	var err error
	op.start = time.Since(epoch)
	switch kind {
	case put:
		op.revision, err = c.bucket.Put(ctx, key, []byte(op.value))
	case create:
		op.revision, err = c.bucket.Create(ctx, key, []byte(op.value))
	case update:
		op.expected = c.seen[key]
		op.revision, err = c.bucket.Update(ctx, key, []byte(op.value), op.expected)
	case read:
		if c.getsDirectly {
			op.value, op.revision, err = c.get(ctx, key)
		} else {
			op.value, op.revision, err = c.readFromLeader(ctx, key)
		}
	}
	op.end = time.Since(epoch)
	if op.outcome = classify(kind, err); op.outcome == succeeded {
		c.seen[key] = op.revision
	}
	c.history = append(c.history, op)
	return op.outcome
}

// get sends a direct get, which the client's node answers if it has a replica.
func (c *client) get(ctx context.Context, key string) (string, uint64, error) {
	entry, err := c.bucket.Get(ctx, key)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return "", 0, nil
	} else if err != nil {
		return "", 0, err
	}
	return string(entry.Value()), entry.Revision(), nil
}

// readFromLeader avoids the SDK's Get, which is a direct get that a follower may answer with an older value.
func (c *client) readFromLeader(ctx context.Context, key string) (string, uint64, error) {
	bucket := c.bucket.Bucket()
	request := fmt.Appendf(nil, `{"last_by_subj":"$KV.%s.%s"}`, bucket, key)
	message, err := c.conn.RequestWithContext(ctx, "$JS.API.STREAM.MSG.GET.KV_"+bucket, request)
	if err != nil {
		return "", 0, err
	}
	var reply struct {
		Error   *jetstream.APIError
		Message struct {
			Seq  uint64
			Data []byte
		}
	}
	if err := json.Unmarshal(message.Data, &reply); err != nil {
		return "", 0, err
	}
	if reply.Error != nil && reply.Error.ErrorCode != jetstream.JSErrCodeMessageNotFound {
		return "", 0, reply.Error
	}
	return string(reply.Message.Data), reply.Message.Seq, nil
}

func classify(kind kind, err error) outcome {
	var rejection *jetstream.APIError
	switch {
	case err == nil:
		return succeeded
	case kind == read:
		return failed
	case errors.As(err, &rejection) && rejection.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequence:
		return conflict
	// Status 503 means that no leader took the write. The other error means that it was never sent.
	case errors.Is(err, jetstream.ErrNoStreamResponse), errors.Is(err, nats.ErrReconnectBufExceeded):
		return failed
	default:
		return indeterminate
	}
}
