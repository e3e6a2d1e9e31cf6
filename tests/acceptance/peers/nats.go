// NATS, as a JetStream key-value bucket with three replicas. Gets go to the stream's leader, which responds without a quorum.

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const natsBucket = "bench"

// By default, NATS syncs every two minutes, and acknowledges writes before that.
const natsConfig = `server_name: %[1]q
listen: %[1]q
jetstream { store_dir: data, sync_interval: always }
cluster { name: bench, listen: %[2]q, routes: [%[3]s] }
`

func startNATS(ctx context.Context, c *cluster) error {
	binary, err := pathFrom("BALSA_NATS")
	if err != nil {
		return err
	}
	c.addresses = freeAddresses()
	routeAddresses := freeAddresses()
	var routes []string
	for _, address := range routeAddresses {
		routes = append(routes, fmt.Sprintf("%q", "nats://"+address))
	}
	for nth, address := range c.addresses {
		config := fmt.Sprintf(natsConfig, address, routeAddresses[nth], strings.Join(routes, ", "))
		if err := c.launch(ctx, map[string]string{"nats.conf": config}, binary, "--config", "nats.conf"); err != nil {
			return err
		}
	}
	return await(ctx, "the bucket", func() error { return createBucket(ctx, c) })
}

// createBucket creates the bucket, and records its leader.
func createBucket(ctx context.Context, c *cluster) error {
	// A request gets no response while JetStream has no leader.
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	js, err := dialNATS(c.addresses[0])
	if err != nil {
		return err
	}
	defer js.Conn().Close()

	if _, err := js.CreateOrUpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: natsBucket, Replicas: memberCount}); err != nil {
		return err
	}
	stream, err := js.Stream(ctx, "KV_"+natsBucket)
	if err != nil {
		return err
	}

	// With direct gets, any replica responds from its own copy. Without them, the client sends its gets to the leader.
	config := stream.CachedInfo().Config
	config.AllowDirect = false
	if stream, err = js.UpdateStream(ctx, config); err != nil {
		return err
	}

	info := stream.CachedInfo()
	if info.Cluster == nil || !slices.Contains(c.addresses, info.Cluster.Leader) {
		return errors.New("the bucket has no leader")
	}
	c.version, c.leader = js.Conn().ConnectedServerVersion(), slices.Index(c.addresses, info.Cluster.Leader)
	return nil
}

func dialNATS(address string) (jetstream.JetStream, error) {
	connection, err := nats.Connect(address, nats.NoReconnect())
	if err != nil {
		return nil, err
	}
	return jetstream.New(connection, jetstream.WithDefaultTimeout(requestTimeout))
}

type natsClient struct {
	connection *nats.Conn
	bucket     jetstream.KeyValue
}

func connectNATS(address string) (client, error) {
	js, err := dialNATS(address)
	if err != nil {
		return nil, err
	}
	bucket, err := js.KeyValue(context.Background(), natsBucket)
	if err != nil {
		js.Conn().Close()
		return nil, err
	}
	return natsClient{js.Conn(), bucket}, nil
}

func (c natsClient) create(ctx context.Context, key string, value []byte) error {
	_, err := c.put(ctx, key, value)
	return err
}

func (c natsClient) put(ctx context.Context, key string, value []byte) (uint64, error) {
	return c.bucket.Put(ctx, key, value)
}

func (c natsClient) get(ctx context.Context, key string) ([]byte, error) {
	entry, err := c.bucket.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	return entry.Value(), nil
}

func (c natsClient) close() { c.connection.Close() }
