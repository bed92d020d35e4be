//go:build linux

// Package fleet runs a large cluster of real daemons through growth, churn, restarts, a partition
// and key rotation. It uses the daemons' API and reads the kernels over netlink, because starting a
// process for each request would cost more than the daemons do.
package fleet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
)

const (
	// Managers is the number of managers, which are the first hosts.
	Managers = 3
	// MinNodes is the smallest fleet in which every step has workers to disrupt.
	MinNodes = Managers + 3

	network = "fleet"
)

// Fleet is a cluster in which every node has a workload in one overlay network.
type Fleet struct {
	*cluster.Cluster
	members []*lab.Host // the hosts that have joined
	token   string      // for workers
	restore func() error
	logs    map[*lab.Host]int64 // how much of each daemon's log has been read

	mu        sync.Mutex // guards the fields below
	placement oracle.Placement
	extra     map[*lab.Host]workload // the workload that Replace replaces
	attached  int                    // number of attaches so far
	outages   []outage
	stopped   time.Duration // CPU time of the daemons that have exited
}

type workload struct{ name, mac string }

// New creates the hosts, without starting any daemons. It raises the kernel limits that all hosts
// share until Close is called.
func New(ctx context.Context, name string, hosts int) (*Fleet, error) {
	bin, err := cluster.Bin()
	if err != nil {
		return nil, err
	}
	restore, err := raiseLimits(hosts)
	if err != nil {
		return nil, err
	}
	l, err := lab.New(ctx, name, lab.Config{Hosts: hosts, Bin: bin})
	if err != nil {
		return nil, errors.Join(err, restore())
	}
	if err := pinNeighbours(ctx, l); err != nil {
		return nil, errors.Join(err, l.Close(), restore())
	}
	return &Fleet{
		Cluster: &cluster.Cluster{Lab: l}, restore: restore, logs: map[*lab.Host]int64{},
		extra:     map[*lab.Host]workload{},
		placement: oracle.Placement{Workloads: map[string]*lab.Host{}, Nodes: map[string]*lab.Host{}},
	}, nil
}

// Close removes the hosts and restores the kernel limits.
func (f *Fleet) Close() error { return errors.Join(f.Cluster.Close(), f.restore()) }

// Members returns the hosts that have joined, managers first.
func (f *Fleet) Members() []*lab.Host { return f.members }

// Grow adds nodes until there are n, and attaches a workload on each.
func (f *Fleet) Grow(ctx context.Context, n int) error {
	if len(f.members) == 0 {
		if err := f.form(ctx); err != nil {
			return err
		}
	}
	err := each(f.Hosts()[len(f.members):n], 4, func(h *lab.Host) error {
		return f.join(ctx, h, f.token)
	})
	f.members = f.Hosts()[:n]
	return err
}

// form creates the cluster with its managers and its network.
func (f *Fleet) form(ctx context.Context) error {
	first := f.Host(1)
	if err := f.start(ctx, first); err != nil {
		return err
	}
	err := f.enter(ctx, first, "/v1/init", map[string]any{"advertiseAddr": first.Addr().String()})
	if err != nil {
		return err
	}
	if f.placement.Network, err = CreateNetwork(ctx, first, network, "10.192.0.0/16"); err != nil {
		return err
	}
	if _, err := f.attach(ctx, first); err != nil {
		return err
	}
	token, err := f.Do(ctx, first, "token", "create", "manager", "-q", "--uses", fmt.Sprint(Managers-1))
	if err != nil {
		return err
	}
	for _, h := range f.Hosts()[1:Managers] {
		if err := f.join(ctx, h, token); err != nil {
			return err
		}
	}
	f.members = f.Hosts()[:Managers]
	f.token, err = f.Do(ctx, first, "token", "create", "worker", "-q")
	return err
}

// CreateNetwork creates an IPv4 overlay network and returns its ID.
func CreateNetwork(ctx context.Context, h *lab.Host, name string, subnets ...string) (string, error) {
	var prefixes []map[string]string
	for _, s := range subnets {
		prefixes = append(prefixes, map[string]string{"prefix": s})
	}
	created, err := cluster.Daemon(h).Call(ctx, http.MethodPost, "/v1/networks",
		map[string]any{"name": name, "driver": "overlay", "ipv4": true, "subnets": prefixes})
	if err != nil {
		return "", err
	}
	var n struct{ ID string }
	err = json.Unmarshal(created, &n)
	return n.ID, err
}

// join starts a host's daemon, joins it to the cluster and attaches its permanent workload.
func (f *Fleet) join(ctx context.Context, h *lab.Host, token string) error {
	if err := f.start(ctx, h); err != nil {
		return err
	}
	err := f.enter(ctx, h, "/v1/join",
		map[string]any{"managers": []string{f.Host(1).Addr().String()}, "token": token})
	if err == nil {
		_, err = f.attach(ctx, h)
	}
	return err
}

// enter sends an init or join request and records the node's ID.
func (f *Fleet) enter(ctx context.Context, h *lab.Host, path string, request any) error {
	var reply struct{ Node string }
	if err := cluster.Stream(ctx, cluster.Daemon(h), path, request, &reply); err != nil {
		return fmt.Errorf("%s: failed to enter the cluster: %w", h.Name(), err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.placement.Nodes[reply.Node] = h
	return nil
}

// attach attaches a new workload.
func (f *Fleet) attach(ctx context.Context, h *lab.Host) (workload, error) {
	f.mu.Lock()
	f.attached++
	name := fmt.Sprintf("w%d", f.attached)
	f.mu.Unlock()
	var reply struct{ Endpoint cluster.Endpoint }
	err := cluster.Stream(ctx, cluster.Daemon(h), "/v1/attach",
		map[string]any{"name": name, "network": network}, &reply)
	if err != nil {
		return workload{}, fmt.Errorf("%s: failed to attach %s: %w", h.Name(), name, err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.placement.Workloads[reply.Endpoint.MAC] = h
	return workload{name, reply.Endpoint.MAC}, nil
}

func detach(ctx context.Context, h *lab.Host, name string) error {
	err := cluster.Stream(ctx, cluster.Daemon(h), "/v1/detach", map[string]any{"name": name}, nil)
	if err != nil {
		return fmt.Errorf("%s: failed to detach %s: %w", h.Name(), name, err)
	}
	return nil
}

// Replace attaches a new workload on each host, and detaches the one from the previous call.
func (f *Fleet) Replace(ctx context.Context, hosts ...*lab.Host) error {
	return each(hosts, 4, func(h *lab.Host) error {
		w, err := f.attach(ctx, h)
		if err != nil {
			return err
		}
		f.mu.Lock()
		old, had := f.extra[h]
		f.extra[h] = w
		delete(f.placement.Workloads, old.mac)
		f.mu.Unlock()
		if !had {
			return nil
		}
		return detach(ctx, h, old.name)
	})
}

// start starts a daemon and waits until it is ready, for longer than the lab does.
func (f *Fleet) start(ctx context.Context, h *lab.Host) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	err := h.StartDaemon()
	if p := h.Daemon(); err != nil && p != nil {
		return p.WaitReady(ctx)
	}
	return err
}

// stop stops a daemon, which must exit cleanly.
func (f *Fleet) stop(ctx context.Context, h *lab.Host) error {
	p := h.Daemon()
	used, err := h.CPU()
	if err != nil {
		return err
	}
	f.mu.Lock()
	f.stopped += used
	f.mu.Unlock()
	if err := p.Stop(); err != nil {
		return err
	}
	if err := p.Wait(ctx); err != nil {
		return fmt.Errorf("%s: failed to stop the daemon: %w", h.Name(), err)
	}
	return nil
}

// restart stops the daemons of all hosts at once, and then starts them at once.
func (f *Fleet) restart(ctx context.Context, hosts ...*lab.Host) error {
	from := time.Now()
	if err := each(hosts, len(hosts), func(h *lab.Host) error { return f.stop(ctx, h) }); err != nil {
		f.recordOutage(hosts, f.members, from)
		return err
	}
	return each(hosts, len(hosts), func(h *lab.Host) error {
		err := f.start(ctx, h)
		f.recordOutage([]*lab.Host{h}, f.members, from)
		return err
	})
}

// each calls fn for all hosts, at most limit at a time, and returns the first error.
func each(hosts []*lab.Host, limit int, fn func(*lab.Host) error) error {
	var g errgroup.Group
	g.SetLimit(limit)
	for _, h := range hosts {
		g.Go(func() error { return fn(h) })
	}
	return g.Wait()
}
