// Package testserver starts Balsa where the tests of Kubernetes' storage would start etcd. It stands in for theirs in a copy of them.
package testserver

import (
	"bufio"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

func freeURL(t testing.TB) url.URL {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	return url.URL{Scheme: "http", Host: listener.Addr().String()}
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
	address, metrics := config.ListenClientUrls[0].String(), freeURL(t)
	node := exec.Command(os.Getenv("ETCD"), "--name", config.Name, "--data-dir", config.Dir, "--listen-client-urls", address,
		"--listen-peer-urls", config.ListenPeerUrls[0].String(), "--initial-cluster", config.InitialCluster,
		"--listen-metrics-urls", metrics.String())
	node.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // a timeout or a panic skips the cleanup
	output, err := node.StdoutPipe()
	if err == nil {
		err = node.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = node.Process.Signal(syscall.SIGTERM)
		_ = node.Wait()
	})
	lines := bufio.NewScanner(output)
	for lines.Scan() && !strings.Contains(lines.Text(), "ready to serve client requests") {
	}
	go func() { _, _ = io.Copy(io.Discard, output) }()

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
