//go:build linux

package main

import (
	"context"
	"fmt"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
)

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
