//go:build linux

package fleet

import (
	"context"
	"crypto/rand"
	"net/http"
	"slices"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// These are the bounds of the daemon's buffers. If one is raised there but not here, the soak test
// reports the rest of the buffer as a leak.
const (
	keptChanges    = 16384 * 5 / 4 // maxJournal in cluster/state, and its slack
	keptEvents     = 4096          // journal.Kept
	keptTombstones = 128           // records.KeptTombstones
)

// FillBuffers fills the daemons' bounded buffers, which would otherwise grow for hours, like a leak.
func (f *Fleet) FillBuffers(ctx context.Context) error {
	if err := f.fillChanges(ctx); err != nil {
		return err
	}
	return each(f.members, len(f.members), func(h *lab.Host) error {
		if err := f.fillTombstones(ctx, h); err != nil {
			return err
		}
		return fillEvents(ctx, h)
	})
}

// fillChanges fills the managers' journal of changed rows. That takes more changes than the Raft
// log, its cache and the list of recent requests hold.
func (f *Fleet) fillChanges(ctx context.Context) error {
	const clients = 32 // their changes share disk writes
	return each(slices.Repeat(f.members[:1], clients), clients, func(h *lab.Host) error {
		for range keptChanges/(2*clients) + 1 {
			id, err := CreateNetwork(ctx, h, "fill-"+rand.Text())
			if err == nil {
				err = remove(ctx, h, "/v1/networks/"+id)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// fillTombstones replaces a workload until the node has as many tombstones as a compaction keeps.
// Their number then cycles between that and twice as many, and every other node stores them too.
// Each node starts at another point of the cycle, so that the sum is steady.
func (f *Fleet) fillTombstones(ctx context.Context, h *lab.Host) error {
	for range keptTombstones + keptTombstones*slices.Index(f.members, h)/len(f.members) + 1 {
		if err := f.Replace(ctx, h); err != nil {
			return err
		}
	}
	return nil
}

// fillEvents fills a node's event journal. It attaches and detaches a workload in a network with
// the host driver, which is fast because it changes nothing in the kernel.
func fillEvents(ctx context.Context, h *lab.Host) error {
	const name = "fill"
	if _, err := cluster.Daemon(h).Call(ctx, http.MethodPost, "/v1/networks",
		map[string]any{"name": name, "driver": "host"}); err != nil {
		return err
	}
	for range keptEvents/2 - keptTombstones {
		err := cluster.Stream(ctx, cluster.Daemon(h), "/v1/attach",
			map[string]any{"name": name, "network": name}, nil)
		if err == nil {
			err = detach(ctx, h, name)
		}
		if err != nil {
			return err
		}
	}
	return remove(ctx, h, "/v1/networks/"+name)
}
