//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/simcluster"
)

// profile saves the worker's CPU profile while step runs, and the heap profiles of the worker and the
// bystander afterwards. The daemon needs a profile's duration in advance, so the CPU profile is in
// pieces, which `go tool pprof` adds up.
func profile(ctx context.Context, c *simcluster.Cluster, prefix string, step func() error) error {
	if err := os.MkdirAll(filepath.Dir(prefix), 0o755); err != nil {
		return err
	}
	save := func(h *lab.Host, name, suffix string) error {
		data, err := cluster.Fetch(ctx, h, "/debug/pprof/"+name)
		if err != nil {
			return err
		}
		return os.WriteFile(prefix+suffix, data, 0o644)
	}

	running, stop := context.WithCancel(ctx)
	var pieces sync.WaitGroup
	pieces.Go(func() {
		for i := 0; running.Err() == nil; i++ {
			if save(c.Worker, "profile?seconds=5", fmt.Sprintf(".%d.cpu", i)) != nil { // the daemon is restarting
				_ = fleet.Sleep(running, 20*time.Millisecond)
			}
		}
	})
	err := step()
	stop()
	pieces.Wait()

	return errors.Join(err, save(c.Worker, "heap?gc=1", ".heap"), save(c.Bystander, "heap?gc=1", ".bystander.heap"))
}
