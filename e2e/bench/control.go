//go:build linux

package main

import (
	"context"
	"fmt"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// create measures the latency of network creation with one client on a manager.
func (b *bench) create(ctx context.Context) error {
	api := client(b.c.Host(1))
	s, err := repeat(b.n, func(i int) (float64, error) {
		return timed(func() error { return api.createNetwork(ctx, fmt.Sprintf("create-%d", i)) })
	})
	if err != nil {
		return err
	}
	b.add(figure{
		Name: "network create", Unit: "ms", Want: []want{atMost(median, 5)},
	}, s)
	for i := range s {
		if err := api.removeNetwork(ctx, fmt.Sprintf("create-%d", i)); err != nil {
			return err
		}
	}
	return nil
}

// creates measures the throughput of network creation with concurrent clients on one manager.
func (b *bench) creates(ctx context.Context) error {
	few := figure{Want: []want{atLeast(median, 1000)}}
	if err := b.createsBy(ctx, 8, few); err != nil {
		return err
	}
	return b.createsBy(ctx, 64, figure{})
}

// createsBy measures the throughput with n clients and records it as f.
func (b *bench) createsBy(ctx context.Context, n int, f figure) error {
	clients, closeAll := persistentClients(b.c.Host(1), n)
	defer closeAll()
	s, err := repeat(max(5, b.n/20), func(int) (float64, error) {
		const each = 400
		name := func(i int) string { return fmt.Sprintf("many-%d", i) }
		took, err := timed(func() error {
			return distribute(clients, each,
				func(a *api, i int) error { return a.createNetwork(ctx, name(i)) })
		})
		if err != nil {
			return 0, err
		}
		return each / took * 1000, distribute(clients, each,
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
	ask, closeAll := persistentClients(manager, 1)
	defer closeAll()
	newcomer := client(spare)
	var joined []float64
	s, err := repeat(max(10, b.n/2), func(int) (float64, error) {
		begin := time.Now()
		var reply struct {
			Node string `json:"node"`
		}
		err := newcomer.stream(ctx, "/v1/join",
			map[string]any{"managers": []string{manager.Addr().String()}, "token": token}, &reply)
		if err != nil {
			return 0, err
		}
		joined = append(joined, ms(time.Since(begin)))
		for ready := false; !ready; {
			if time.Since(begin) > 10*time.Second {
				return 0, fmt.Errorf("%s is not ready 10 s after joining", spare.Name())
			}
			var rows []cluster.Node
			if err := ask[0].Get(ctx, "/v1/nodes", &rows); err != nil {
				return 0, err
			}
			for _, r := range rows {
				ready = ready || r.ID == reply.Node && r.Status == "ready"
			}
			time.Sleep(time.Millisecond)
		}
		took := ms(time.Since(begin))
		return took, newcomer.stream(ctx, "/v1/leave", map[string]bool{}, nil)
	})
	if err != nil {
		return err
	}
	b.add(figure{Name: "worker join → request returns", Unit: "ms"}, joined)
	b.add(figure{
		Name: "worker join → listed as ready", Unit: "ms",
		Want: []want{atMost(median, 150)},
	}, s)
	return nil
}
