//go:build linux

package fleet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Converge waits until all nodes are ready and every kernel has the expected FDB.
func (f *Fleet) Converge(ctx context.Context) error {
	if err := f.awaitReady(ctx, f.members); err != nil {
		return err
	}
	return f.awaitFDB(ctx)
}

// awaitReady waits until the managers list all nodes as ready, and each of the hosts is connected
// to a manager and sees all other nodes as up. As for the managers, a suspected node is still up.
func (f *Fleet) awaitReady(ctx context.Context, hosts []*lab.Host) error {
	if err := poll(ctx, func() error { _, err := f.leader(ctx); return err }); err != nil {
		return err
	}
	return pollEach(ctx, hosts, func(h *lab.Host) error {
		var s cluster.Status
		if err := cluster.Daemon(h).Get(ctx, "/v1/status", &s); err != nil {
			return fmt.Errorf("%s: %w", h.Name(), err)
		}
		connected := false
		for _, m := range s.Managers {
			connected = connected || m.Following
		}
		if !connected {
			return fmt.Errorf("%s is not connected to a manager", h.Name())
		}
		if len(s.Peers) != len(f.members)-1 {
			return fmt.Errorf("%s has %d peers, want %d", h.Name(), len(s.Peers), len(f.members)-1)
		}
		for _, p := range s.Peers {
			if p.State != "alive" && p.State != "suspect" {
				return fmt.Errorf("%s sees %s as %s", h.Name(), p.Name, p.State)
			}
		}
		return nil
	})
}

// leader returns the Raft leader, or an error unless the managers list all nodes as ready.
func (f *Fleet) leader(ctx context.Context) (leader *lab.Host, err error) {
	var rows []cluster.Node
	if err := cluster.Daemon(f.Host(1)).Get(ctx, "/v1/nodes", &rows); err != nil {
		return nil, err
	}
	if len(rows) != len(f.members) {
		return nil, fmt.Errorf("the managers list %d nodes, want %d", len(rows), len(f.members))
	}
	for _, r := range rows {
		if r.Status != "ready" {
			return nil, fmt.Errorf("the managers list %s as %s", r.Name, r.Status)
		}
		if r.ManagerStatus == "Leader" {
			leader = f.placement.Nodes[r.ID]
		}
	}
	if leader == nil {
		return nil, errors.New("the managers list no leader")
	}
	return leader, nil
}

// awaitLeader is like leader, but waits until it succeeds.
func (f *Fleet) awaitLeader(ctx context.Context) (leader *lab.Host, err error) {
	err = poll(ctx, func() (err error) {
		leader, err = f.leader(ctx)
		return err
	})
	return leader, err
}

// awaitFDB waits until every kernel has the expected FDB.
func (f *Fleet) awaitFDB(ctx context.Context) error {
	return pollEach(ctx, f.members, f.CheckFDB)
}

// CheckFDB returns an error if a host's FDB is not the expected one. It must not be called while
// workloads are being changed.
func (f *Fleet) CheckFDB(h *lab.Host) error {
	differences, err := f.placement.CheckFDB(h)
	if n := len(differences); n > 0 {
		return fmt.Errorf("%d FDB entries differ: %s", n, strings.Join(differences[:min(n, 4)], "; "))
	}
	return err
}

// pollEach waits until check has succeeded once for every host. It only repeats the check that is
// failing, so that waiting adds little load.
func pollEach(ctx context.Context, hosts []*lab.Host, check func(*lab.Host) error) error {
	for chunk := range slices.Chunk(hosts, 4) {
		err := each(chunk, len(chunk), func(h *lab.Host) error {
			return poll(ctx, func() error { return check(h) })
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// poll repeats check, with backoff, until it succeeds or ctx is done.
func poll(ctx context.Context, check func() error) error {
	var last error
	for pause := 20 * time.Millisecond; ; pause = min(2*pause, 500*time.Millisecond) {
		err := check()
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || last == nil {
			last = err
		}
		if err := Sleep(ctx, pause); err != nil {
			return fmt.Errorf("%w: %w", err, last)
		}
	}
}

// Sleep waits for d, or returns an error if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
