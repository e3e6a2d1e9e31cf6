// The benchmark bench-peers: puts and gets against three members of Balsa, of NATS and of ZooKeeper.
//
// Run it with `tests/benchmark bench-peers`, which provides the servers. Each round measures the stores in turn, each on a new
// cluster, so that background noise affects all of them. A failed request or a wrong response ends the run.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"
)

const usage = `Measures puts and gets beside NATS and ZooKeeper, at equal durability.

Usage: tests/benchmark bench-peers [--quick]

  --quick  one short round instead of three

BALSA_NODE and BALSA_NATS name the servers' binaries, and BALSA_ZOOKEEPER the directory of ZooKeeper's jars.
`

// A store is one of the compared systems.
type store struct {
	name string
	// start launches the members, and returns once they have a leader.
	start func(context.Context, *cluster) error
	// connect opens one connection to the member at an address.
	connect func(address string) (client, error)
	// warmUp is the duration of the unmeasured puts, and of the unmeasured gets, in the long form.
	warmUp time.Duration
}

var stores = []store{
	{name: "Balsa", start: startBalsa, connect: connectBalsa, warmUp: time.Second},
	{name: "NATS", start: startNATS, connect: connectNATS, warmUp: time.Second},
	// The JVM needs longer, to compile the hot paths.
	{name: "ZooKeeper", start: startZooKeeper, connect: connectZooKeeper, warmUp: 8 * time.Second},
}

func main() {
	log.SetFlags(0)
	quick := flag.Bool("quick", false, "")
	flag.Usage = func() { fmt.Print(usage) }
	flag.Parse()
	if flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	if err := run(ctx, *quick); err != nil {
		log.Fatal("bench-peers: ", err)
	}
}

func run(ctx context.Context, quick bool) error {
	rounds, duration := 3, 4*time.Second
	if quick {
		rounds, duration = 1, time.Second
	}

	results := make([][]result, len(stores))
	for round := range rounds {
		for nth, store := range stores {
			if quick {
				store.warmUp /= 8
			}
			log.Printf("round %d of %d: %s", round+1, rounds, store.name)
			result, err := measure(ctx, store, duration)
			if ctx.Err() != nil {
				return errors.New("interrupted")
			}
			if err != nil {
				return fmt.Errorf("%s: %w", store.name, err)
			}
			results[nth] = append(results[nth], result)
		}
	}
	return publish(table(results))
}
