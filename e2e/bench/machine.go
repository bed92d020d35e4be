//go:build linux

package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// diskSync measures the cost of a durable write on this machine.
func (b *bench) diskSync(context.Context) error {
	f, err := os.Create(filepath.Join(b.c.Dir(), "fdatasync"))
	if err != nil {
		return err
	}
	defer f.Close()
	block := make([]byte, 4096)
	s, err := repeat(b.n, func(int) (float64, error) {
		if _, err := f.Write(block); err != nil {
			return 0, err
		}
		return timed(func() error { return unix.Fdatasync(int(f.Fd())) })
	})
	b.add(result{Name: "fdatasync of 4 KiB on the state disk", Unit: "ms"}, s)
	return err
}

// idleMemory measures the daemons' memory in a new cluster.
func (b *bench) idleMemory(context.Context) error {
	return b.recordRSS(result{
		Name: "daemon RSS per host, idle", Targets: []target{atMost(statMax, 45)},
	})
}

func (b *bench) recordRSS(f result) error {
	var s []float64
	for _, h := range b.c.Hosts() {
		n, err := h.RSS()
		if err != nil {
			return err
		}
		s = append(s, float64(n)/(1<<20))
	}
	f.Unit = "MiB"
	b.add(f, s)
	return nil
}

// memoryWithEndpoints measures the daemons' memory with 50 endpoints of one network spread over all
// hosts.
func (b *bench) memoryWithEndpoints(ctx context.Context) error {
	hosts := b.c.Hosts()
	if err := client(hosts[0]).createNetwork(ctx, "mem"); err != nil {
		return err
	}
	for i := range 50 {
		if _, err := client(hosts[i%len(hosts)]).attach(
			ctx, fmt.Sprintf("mem-%d", i), "mem",
		); err != nil {
			return err
		}
	}
	if err := b.recordRSS(result{
		Name: "daemon RSS per host, 50 endpoints in the cluster", Targets: []target{atMost(statMax, 50)},
	}); err != nil {
		return err
	}
	for i := range 50 {
		if err := client(hosts[i%len(hosts)]).detach(ctx, fmt.Sprintf("mem-%d", i)); err != nil {
			return err
		}
	}
	return b.removeNetwork(ctx, "mem")
}
