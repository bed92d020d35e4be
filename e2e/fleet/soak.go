//go:build linux

package fleet

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Cycle runs cycle number n of the soak test's churn, pausing after each change. It replaces a
// workload on every node, and creates and removes a network with a published service and two
// backends. All names are new, and the cluster ends with as many objects as before.
func (f *Fleet) Cycle(ctx context.Context, n int, pause time.Duration) error {
	name, manager := fmt.Sprint("cycle", n), f.Host(1)
	backends := []*lab.Host{f.members[n%len(f.members)], f.members[(n+1)%len(f.members)]}
	changes := []func() error{
		func() error { _, err := CreateNetwork(ctx, manager, name); return err },
		func() error {
			_, err := cluster.Daemon(manager).Call(ctx, http.MethodPost, "/v1/services", map[string]any{
				"network": name, "name": name, "mode": "vip",
				"publish": []map[string]any{{"proto": "tcp", "port": 10000 + n%10000, "target": 80, "mode": "ingress"}},
			})
			return err
		},
	}
	for _, h := range backends {
		changes = append(changes, func() error {
			return cluster.Stream(ctx, cluster.Daemon(h), "/v1/attach",
				map[string]any{"name": name, "network": name, "service": name}, nil)
		})
	}
	for _, h := range f.members {
		changes = append(changes, func() error { return f.Replace(ctx, h) })
	}
	for _, h := range backends {
		changes = append(changes, func() error { return detach(ctx, h, name) })
	}
	changes = append(changes,
		func() error { return remove(ctx, manager, "/v1/services/"+name) },
		func() error { // fails until the managers have seen the detaches
			return poll(ctx, func() error { return remove(ctx, manager, "/v1/networks/"+name) })
		})
	for _, change := range changes {
		if err := errors.Join(change(), Sleep(ctx, pause)); err != nil {
			return err
		}
	}
	return f.awaitFDB(ctx)
}

func remove(ctx context.Context, h *lab.Host, path string) error {
	_, err := cluster.Daemon(h).Call(ctx, http.MethodDelete, path, nil)
	return err
}
