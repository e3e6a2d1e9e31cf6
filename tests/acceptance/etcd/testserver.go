// Package testserver starts Balsa where the tests of Kubernetes' storage would start etcd. It stands in for theirs in a copy of them.
package testserver

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// The nodes' ports are below Linux's ephemeral range, so the kernel does not assign them to other sockets.
const firstPort, lastPort = 24000, 32767

var portsTried atomic.Int32

// freeURL returns an unused port, and never the same one twice, because a node binds its ports only later.
func freeURL(t testing.TB) url.URL {
	for {
		port := firstPort + portsTried.Add(1) - 1
		if port > lastPort {
			t.Fatalf("no port from %d to %d is left", firstPort, lastPort)
		}
		address := fmt.Sprintf("127.0.0.1:%d", port)
		if listener, err := net.Listen("tcp", address); err == nil {
			_ = listener.Close()
			return url.URL{Scheme: "http", Host: address}
		}
	}
}

// NewTestConfig describes a node on free ports.
func NewTestConfig(t testing.TB) *embed.Config {
	config := embed.NewConfig()
	client, peer := []url.URL{freeURL(t)}, []url.URL{freeURL(t)}
	config.ListenClientUrls, config.AdvertiseClientUrls = client, client
	config.ListenPeerUrls, config.AdvertisePeerUrls = peer, peer
	config.InitialCluster = config.InitialClusterFromName(config.Name)
	config.Dir = t.TempDir()
	return config
}

// RunEtcd starts the program that ETCD names, until the test ends, and connects to it.
func RunEtcd(t testing.TB, config *embed.Config) *kubernetes.Client {
	if config == nil {
		config = NewTestConfig(t)
	}
	address, peer, metrics := config.ListenClientUrls[0].String(), config.ListenPeerUrls[0].String(), freeURL(t)
	startNode(t, "--name", config.Name, "--data-dir", config.Dir, "--initial-cluster", config.InitialCluster,
		"--listen-client-urls", address, "--advertise-client-urls", address,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--listen-metrics-urls", metrics.String())

	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   []string{address},
		DialTimeout: 10 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	recorder := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.KV, client.Kubernetes = storagetesting.NewKVRecorder(client.KV, recorder), recorder
	return client
}

// startNode starts a node and waits until it is ready. If the node exits instead, the test fails with its output.
func startNode(t testing.TB, flags ...string) {
	output, writer := io.Pipe()
	node := exec.Command(os.Getenv("ETCD"), flags...)
	node.Stdout, node.Stderr = writer, writer
	node.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // a timeout or a panic skips the cleanup
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	// The wrapper's readiness check keeps the output open until the node has been reaped.
	exited := make(chan struct{})
	go func() {
		_ = writer.CloseWithError(node.Wait())
		close(exited)
	}()
	t.Cleanup(func() {
		_ = node.Process.Signal(syscall.SIGTERM)
		<-exited
	})

	var log strings.Builder
	lines := bufio.NewScanner(io.TeeReader(output, &log))
	ready := false
	for !ready && lines.Scan() {
		ready = strings.Contains(lines.Text(), "ready to serve client requests")
	}
	go func() { _, _ = io.Copy(io.Discard, output) }()
	if !ready {
		t.Fatalf("the node did not start (%v):\n%s", lines.Err(), log.String())
	}
}
