//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
)

// egressFailover disconnects the gateway of an egress IP, which may or may not be the Raft leader,
// and measures the time until a workload on another node can connect to the outside again.
func (b *bench) egressFailover(ctx context.Context) error {
	first, worker := b.c.Host(1), b.c.Workers()[0]
	if err := first.Run(ctx, "sh", "-ec", `heddle network create egress
		for n in n1 n2 n3; do heddle node update $n --label-add edge=yes; done
		heddle address create --node-label edge=yes 192.168.77.240
		heddle egress create out --network egress --address 192.168.77.240`); err != nil {
		return err
	}
	if _, err := b.c.Do(ctx, worker, "attach", "caller", "--network", "egress"); err != nil {
		return err
	}
	l, err := acceptIn(b.externalNetns())
	if err != nil {
		return err
	}
	defer l.Close()
	connect := func() error {
		return lab.InNetNS(worker.Path("/run/netns/caller"), func() error {
			for end := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
				c, err := net.DialTimeout("tcp", fmt.Sprint(b.c.Spare()[0].Addr(), ":", flowPort), 10*time.Millisecond)
				if err == nil {
					return c.Close()
				}
				if time.Now().After(end) {
					return err
				}
			}
		})
	}
	took, err := repeat(max(5, b.n/10), func(int) (float64, error) {
		gateway, err := b.awaitActiveNode(ctx)
		if err = errors.Join(err, connect()); err != nil {
			return 0, err
		}
		took, err := timed(func() error { return errors.Join(b.c.Cut(gateway), connect()) })
		// As in floatingFailover, the faults must not overlap.
		return took, errors.Join(err, b.c.Lab.Join(gateway), sleepUntil(ctx, time.After(2*time.Second)))
	})
	b.add(result{
		Name: "egress IP failover: gateway disconnected → new connection succeeds",
		Unit: "ms", Targets: []target{atMost(statMax, 2000)},
	}, took)
	return err
}
