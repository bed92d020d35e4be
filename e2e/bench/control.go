//go:build linux

package main

import (
	"context"
	"fmt"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// createLatency measures the latency of network creation with one client on a manager.
func (b *bench) createLatency(ctx context.Context) error {
	api := client(b.c.Host(1))
	s, err := repeat(b.n, func(i int) (float64, error) {
		return timed(func() error { return api.createNetwork(ctx, fmt.Sprintf("create-%d", i)) })
	})
	if err != nil {
		return err
	}
	b.add(result{
		Name: "network create", Unit: "ms", Targets: []target{atMost(median, 5)},
	}, s)
	for i := range s {
		if err := api.removeNetwork(ctx, fmt.Sprintf("create-%d", i)); err != nil {
			return err
		}
	}
	return nil
}

// createThroughput measures the throughput of network creation with concurrent clients on one
// manager.
func (b *bench) createThroughput(ctx context.Context) error {
	few := result{Targets: []target{atLeast(median, 1000)}}
	if err := b.createThroughputWith(ctx, 8, few); err != nil {
		return err
	}
	return b.createThroughputWith(ctx, 64, result{})
}

// createThroughputWith measures the throughput with n clients and records it as f.
func (b *bench) createThroughputWith(ctx context.Context, n int, f result) error {
	clients, closeAll := persistentClients(b.c.Host(1), n)
	defer closeAll()
	s, err := repeat(max(5, b.n/20), func(int) (float64, error) {
		const perSample = 400
		name := func(i int) string { return fmt.Sprintf("many-%d", i) }
		took, err := timed(func() error {
			return distribute(clients, perSample,
				func(a *api, i int) error { return a.createNetwork(ctx, name(i)) })
		})
		if err != nil {
			return 0, err
		}
		return perSample / took * 1000, distribute(clients, perSample,
			func(a *api, i int) error { return a.removeNetwork(ctx, name(i)) })
	})
	f.Name, f.Unit = fmt.Sprintf("network creates with %d clients", n), "1/s"
	f.Note = "on one manager's socket; each sample is 400 creates"
	b.add(f, s)
	return err
}

// join measures the time until a worker's join request returns, and until a manager lists the
// worker as ready.
func (b *bench) join(ctx context.Context) error {
	manager, spare := b.c.Host(1), b.c.Spare()[0]
	token, err := b.c.Do(ctx, manager, "token", "create", "worker", "-q")
	if err != nil {
		return err
	}
	managerAPI, closeAll := persistentClients(manager, 1)
	defer closeAll()
	joiner := client(spare)
	var joined []float64
	s, err := repeat(max(10, b.n/2), func(int) (float64, error) {
		start := time.Now()
		var reply struct {
			Node string `json:"node"`
		}
		err := joiner.stream(ctx, "/v1/join",
			map[string]any{"managers": []string{manager.Addr().String()}, "token": token}, &reply)
		if err != nil {
			return 0, err
		}
		joined = append(joined, ms(time.Since(start)))
		for ready := false; !ready; {
			if time.Since(start) > 10*time.Second {
				return 0, fmt.Errorf("%s is not ready 10 s after joining", spare.Name())
			}
			var rows []cluster.Node
			if err := managerAPI[0].Get(ctx, "/v1/nodes", &rows); err != nil {
				return 0, err
			}
			for _, r := range rows {
				ready = ready || r.ID == reply.Node && r.Status == "ready"
			}
			time.Sleep(time.Millisecond)
		}
		took := ms(time.Since(start))
		return took, joiner.stream(ctx, "/v1/leave", map[string]bool{}, nil)
	})
	if err != nil {
		return err
	}
	b.add(result{Name: "worker join → request returns", Unit: "ms"}, joined)
	b.add(result{
		Name: "worker join → listed as ready", Unit: "ms",
		Targets: []target{atMost(median, 150)},
	}, s)
	return nil
}
