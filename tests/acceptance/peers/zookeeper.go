// ZooKeeper, with one znode for each key. A get is `sync` and then `getData`. The leader responds to `sync` without a quorum.

package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"regexp"
	"strconv"
	"time"

	"github.com/go-zookeeper/zk"
)

// forceSync is the default. The timeouts are those of ZooKeeper's sample configuration.
const zooKeeperConfig = `forceSync=yes
tickTime=2000
initLimit=10
syncLimit=5
maxClientCnxns=0
admin.enableServer=false
dataDir=./data
`

func startZooKeeper(ctx context.Context, c *cluster) error {
	jars, err := pathFrom("BALSA_ZOOKEEPER")
	if err != nil {
		return err
	}
	c.addresses = freeAddresses()
	quorumAddresses, electionAddresses := freeAddresses(), freeAddresses()
	config := zooKeeperConfig
	for id, address := range c.addresses {
		_, electionPort, _ := net.SplitHostPort(electionAddresses[id])
		config += fmt.Sprintf("server.%d=%s:%s;%s\n", id, quorumAddresses[id], electionPort, address)
	}
	for id := range memberCount {
		// The heap limit is that of ZooKeeper's start script.
		err := c.launch(ctx, map[string]string{"zoo.cfg": config, "data/myid": strconv.Itoa(id)},
			"java", "-Xmx1000m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", filepath.Join(jars, "*"),
			"org.apache.zookeeper.server.quorum.QuorumPeerMain", "./zoo.cfg")
		if err != nil {
			return err
		}
	}

	for id, address := range c.addresses {
		err := await(ctx, "a leader", func() error {
			version, mode, err := zooKeeperStatus(address)
			if mode == "leader" {
				c.version, c.leader = version, id
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

var versionAndMode = regexp.MustCompile(`(?s)version: ([\d.]+).*Mode: (leader|follower)`)

// zooKeeperStatus sends the command `srvr`. It fails unless the member is part of a quorum.
func zooKeeperStatus(address string) (version, mode string, err error) {
	connection, err := net.Dial("tcp", address)
	if err != nil {
		return "", "", err
	}
	defer connection.Close()
	connection.SetDeadline(time.Now().Add(5 * time.Second))

	if _, err := io.WriteString(connection, "srvr"); err != nil {
		return "", "", err
	}
	response, err := io.ReadAll(connection)
	if err != nil {
		return "", "", err
	}
	match := versionAndMode.FindStringSubmatch(string(response))
	if match == nil {
		return "", "", fmt.Errorf("%s is not serving: %s", address, response)
	}
	return match[1], match[2], nil
}

// The library takes no context. Its requests fail when the session times out.
type zooKeeperClient struct{ connection *zk.Conn }

func connectZooKeeper(address string) (client, error) {
	connection, _, err := zk.Connect([]string{address}, requestTimeout, zk.WithLogger(silentLogger{}))
	return zooKeeperClient{connection}, err
}

func (c zooKeeperClient) create(_ context.Context, key string, value []byte) error {
	_, err := c.connection.Create("/"+key, value, zk.FlagPersistent, zk.WorldACL(zk.PermAll))
	return err
}

func (c zooKeeperClient) put(_ context.Context, key string, value []byte) (uint64, error) {
	const anyVersion = -1
	stat, err := c.connection.Set("/"+key, value, anyVersion)
	if err != nil {
		return 0, err
	}
	return uint64(stat.Mzxid), nil
}

func (c zooKeeperClient) get(_ context.Context, key string) ([]byte, error) {
	if _, err := c.connection.Sync("/" + key); err != nil {
		return nil, err
	}
	value, _, err := c.connection.Get("/" + key)
	return value, err
}

func (c zooKeeperClient) close() { c.connection.Close() }

type silentLogger struct{}

func (silentLogger) Printf(string, ...any) {}
