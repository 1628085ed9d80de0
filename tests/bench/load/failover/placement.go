package main

import (
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// In Headwater, a stream's leader also leads its consumers. nats-server places each consumer by itself.

// checkPlacement fails unless the node that will fail leads the consumer.
func (t *trial) checkPlacement(info *jetstream.ConsumerInfo) error {
	if t.target == "" || info.Cluster != nil && info.Cluster.Leader == t.target {
		return nil
	}
	return fmt.Errorf("%s does not lead consumer %s of %s", t.target, info.Name, info.Stream)
}

// durable creates a consumer of the feed, and moves its leadership to the node that will fail.
func (t *trial) durable(js jetstream.JetStream, name string) jetstream.Consumer {
	return retry(func() (jetstream.Consumer, error) {
		consumer, err := js.CreateOrUpdateConsumer(ctx, feedStream, jetstream.ConsumerConfig{Durable: name})
		if err != nil {
			return nil, err
		}
		info, err := consumer.Info(ctx)
		if err != nil {
			return nil, err
		}
		if err = t.checkPlacement(info); err != nil {
			subject := fmt.Sprintf("$JS.API.CONSUMER.LEADER.STEPDOWN.%s.%s", feedStream, name)
			_, _ = js.Conn().Request(subject, fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, t.target), time.Second)
		}
		return consumer, err
	})
}

// orderedConsumer recreates the consumer until it is on the node that will fail, because an R1 consumer cannot move.
func (t *trial) orderedConsumer(js jetstream.JetStream) jetstream.Consumer {
	return retry(func() (jetstream.Consumer, error) {
		consumer, err := js.OrderedConsumer(ctx, feedStream, jetstream.OrderedConsumerConfig{})
		if err != nil {
			return nil, err
		}
		if err = t.checkPlacement(consumer.CachedInfo()); err != nil {
			_ = js.DeleteConsumer(ctx, feedStream, consumer.CachedInfo().Name)
		}
		return consumer, err
	})
}

// watcher does the same for a watcher, whose consumer is the only one of its bucket.
func (t *trial) watcher(js jetstream.JetStream) jetstream.KeyWatcher {
	bucket := retry(func() (jetstream.KeyValue, error) { return js.KeyValue(ctx, watchedBucket) })
	stream := retry(func() (jetstream.Stream, error) { return js.Stream(ctx, "KV_"+watchedBucket) })
	return retry(func() (jetstream.KeyWatcher, error) {
		watcher, err := bucket.WatchAll(ctx)
		if err != nil {
			return nil, err
		}
		consumers := stream.ListConsumers(ctx)
		for info := range consumers.Info() {
			if misplaced := t.checkPlacement(info); misplaced != nil {
				err = misplaced
			}
		}
		if err == nil {
			err = consumers.Err()
		}
		if err != nil {
			_ = watcher.Stop()
		}
		return watcher, err
	})
}
