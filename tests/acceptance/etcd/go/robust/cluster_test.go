package robust

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	// Below the ports that the kernel hands out, so that none is taken while its node is down.
	firstPort = 23900
	patience  = time.Minute
)

type cluster []*node

type node struct {
	url, dir string
	flags    []string
	client   *clientv3.Client
	// Nil while the node is meant to be down.
	process *os.Process
	exited  chan struct{}
}

type fault struct {
	name   string
	signal syscall.Signal
	// Counted from the leader, which is 0.
	victims []int
}

var faults = []fault{
	{"kill leader", syscall.SIGKILL, []int{0}},
	{"kill follower", syscall.SIGKILL, []int{1}},
	{"kill all", syscall.SIGKILL, []int{0, 1, 2}},
	{"pause leader", syscall.SIGSTOP, []int{0}},
	{"pause follower", syscall.SIGSTOP, []int{2}},
	{"restart leader", syscall.SIGTERM, []int{0}},
}

func (f fault) String() string { return f.name }

// inject causes the fault, calls meanwhile if a quorum is left, and ends the fault.
func (f fault) inject(t *testing.T, nodes cluster, meanwhile func()) {
	leader := nodes.leader(t)
	var victims []*node
	for _, offset := range f.victims {
		victim := nodes[(leader+offset)%len(nodes)]
		require.NoError(t, victim.process.Signal(f.signal))
		victims = append(victims, victim)
	}
	if f.signal != syscall.SIGSTOP {
		for _, victim := range victims {
			require.Eventually(t, victim.hasExited, patience, 5*time.Millisecond, "%s does not exit", victim.dir)
			victim.process = nil
		}
	}
	if len(victims) <= len(nodes)/2 {
		meanwhile()
	}
	for _, victim := range victims {
		if f.signal == syscall.SIGSTOP {
			require.NoError(t, victim.process.Signal(syscall.SIGCONT))
		} else {
			victim.start(t)
		}
	}
}

// startCluster starts three nodes, which run at most until the test ends.
func startCluster(t *testing.T, dir string) (nodes cluster) {
	require.NoError(t, os.MkdirAll(dir, 0o755))
	t.Cleanup(func() { nodes.stop() })
	// Watches come back at once, so they meet a node that is still behind what they have seen.
	eager := grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1, MaxDelay: 20 * time.Millisecond},
		MinConnectTimeout: patience,
	})
	var founders []string
	for i := range 3 {
		name, port := fmt.Sprint("node", i), firstPort+5*i
		url, peer := fmt.Sprint("http://127.0.0.1:", port), fmt.Sprint("http://127.0.0.1:", port+1)
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{eager}})
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Close() })
		founders = append(founders, name+"="+peer)
		nodes = append(nodes, &node{url: url, dir: filepath.Join(dir, name), client: client, flags: []string{
			"--name", name, "--listen-client-urls", url, "--advertise-client-urls", url,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--watch-progress-notify-interval", "100ms",
		}})
	}
	for _, node := range nodes {
		node.flags = append(node.flags, "--data-dir", node.dir, "--initial-cluster", strings.Join(founders, ","))
		node.start(t)
	}
	nodes.leader(t)
	return nodes
}

func (c cluster) urls() (urls []string) {
	for _, node := range c {
		urls = append(urls, node.url)
	}
	return urls
}

// leader waits until all nodes name the same leader, and returns its index.
func (c cluster) leader(t *testing.T) (index int) {
	c.await(t, "a leader", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		named := map[uint64]bool{}
		for i, node := range c {
			status, err := node.client.Status(ctx, node.url)
			if err != nil || status.Leader == 0 {
				return false
			}
			named[status.Leader] = true
			if status.Leader == status.Header.MemberId {
				index = i
			}
		}
		return len(named) == 1
	})
	return index
}

// await fails the test if the condition does not come true, or if a node exits by itself.
func (c cluster) await(t *testing.T, what string, condition func() bool) {
	deadline := time.Now().Add(patience)
	for now := range time.Tick(10 * time.Millisecond) {
		for _, node := range c {
			require.False(t, node.process != nil && node.hasExited(), "%s has exited", node.dir)
		}
		if condition() {
			return
		}
		require.True(t, now.Before(deadline), "waited %v for %s", patience, what)
	}
}

func (c cluster) stop() {
	for _, node := range c {
		if node.process != nil {
			_ = node.process.Kill()
			<-node.exited
			node.process = nil
		}
	}
}

func (n *node) start(t *testing.T) {
	log, err := os.OpenFile(n.dir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	require.NoError(t, err)
	defer log.Close()
	command := exec.Command(*program, n.flags...)
	command.Stdout, command.Stderr = log, log
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // a panic in a client skips all cleanup
	require.NoError(t, command.Start())
	exited := make(chan struct{})
	n.process, n.exited = command.Process, exited
	go func() {
		_ = command.Wait()
		close(exited)
	}()
}

func (n *node) hasExited() bool {
	select {
	case <-n.exited:
		return true
	default:
		return false
	}
}
