// The processes of a cluster on loopback, and probes for their CPU time and memory.

package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

const (
	memberCount  = 3
	startTimeout = time.Minute
)

// A cluster is three running members. A store's start function sets addresses, leader and version.
type cluster struct {
	directory string
	members   []*exec.Cmd
	// addresses holds the members' client addresses, and leader is an index into it.
	addresses []string
	leader    int
	version   string
}

func startCluster(ctx context.Context, store store) (*cluster, error) {
	directory, err := newDirectory()
	if err != nil {
		return nil, err
	}
	c := &cluster{directory: directory}
	if err := store.start(ctx, c); err != nil {
		output, _ := os.ReadFile(c.logPath())
		c.stop()
		return nil, fmt.Errorf("%w\n%s", err, output[max(0, len(output)-4000):])
	}
	return c, nil
}

// newDirectory creates a directory below Cargo's target directory, which must be on a real disk.
func newDirectory() (string, error) {
	parent, err := filepath.Abs(filepath.Join(cmp.Or(os.Getenv("CARGO_TARGET_DIR"), "target"), "peers"))
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(parent, 0o755); err != nil {
		return "", err
	}

	const tmpfsMagic, ramfsMagic = 0x01021994, 0x858458f6
	var disk unix.Statfs_t
	if err := unix.Statfs(parent, &disk); err != nil {
		return "", fmt.Errorf("inspect %s: %w", parent, err)
	}
	if disk.Type == tmpfsMagic || disk.Type == ramfsMagic {
		return "", fmt.Errorf("%s is in memory, where a sync costs nothing: set CARGO_TARGET_DIR to a directory on a real disk", parent)
	}
	return os.MkdirTemp(parent, "run-")
}

// launch starts the next member in a working directory of its own, which holds the directory `data` and the given files.
func (c *cluster) launch(ctx context.Context, files map[string]string, program string, arguments ...string) error {
	directory := filepath.Join(c.directory, strconv.Itoa(len(c.members)))
	if err := os.MkdirAll(filepath.Join(directory, "data"), 0o755); err != nil {
		return err
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(directory, name), []byte(content), 0o644); err != nil {
			return err
		}
	}

	output, err := os.OpenFile(c.logPath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer output.Close()

	member := exec.CommandContext(ctx, program, arguments...)
	member.Dir, member.Stdout, member.Stderr = directory, output, output
	if err := member.Start(); err != nil {
		return err
	}
	c.members = append(c.members, member)
	return nil
}

func (c *cluster) logPath() string { return filepath.Join(c.directory, "members.log") }

// stop kills the members and removes their data.
func (c *cluster) stop() {
	for _, member := range c.members {
		member.Process.Kill()
		member.Wait()
	}
	os.RemoveAll(c.directory)
}

// cpuTime returns the CPU time that all members together have used.
func (c *cluster) cpuTime() (time.Duration, error) {
	var seconds float64
	for _, member := range c.members {
		process, err := procfs.NewProc(member.Process.Pid)
		if err != nil {
			return 0, err
		}
		stat, err := process.Stat()
		if err != nil {
			return 0, err
		}
		// The other two members would still serve their clients.
		if stat.State == "Z" {
			return 0, fmt.Errorf("the member with the process ID %d has exited", stat.PID)
		}
		seconds += stat.CPUTime()
	}
	return time.Duration(seconds * float64(time.Second)), nil
}

// peakResidentMiB returns the largest resident set that any member has had.
func (c *cluster) peakResidentMiB() (float64, error) {
	var peakBytes uint64
	for _, member := range c.members {
		process, err := procfs.NewProc(member.Process.Pid)
		if err != nil {
			return 0, err
		}
		status, err := process.NewStatus()
		if err != nil {
			return 0, err
		}
		peakBytes = max(peakBytes, status.VmHWM)
	}
	return float64(peakBytes) / (1 << 20), nil
}

// The ports stay below 32768, where the range for outgoing connections starts.
var lastPort = 10_000 + rand.N(20_000)

// freeAddresses returns an unused loopback address for each member.
func freeAddresses() []string {
	var addresses []string
	for len(addresses) < memberCount {
		lastPort++
		if lastPort >= 32_768 {
			panic("no free port on loopback")
		}
		address := fmt.Sprintf("127.0.0.1:%d", lastPort)
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			addresses = append(addresses, address)
		}
	}
	return addresses
}

// await repeats an attempt until it succeeds, for at most startTimeout.
func await(ctx context.Context, what string, attempt func() error) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		err := attempt()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w", what, err)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// pathFrom returns the absolute form of the path in an environment variable, which must exist.
func pathFrom(variable string) (string, error) {
	path := os.Getenv(variable)
	if _, err := os.Stat(path); err != nil {
		return "", fmt.Errorf("%s must name an existing path: %w", variable, err)
	}
	return filepath.Abs(path)
}
