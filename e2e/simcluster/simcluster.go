//go:build linux

// Package simcluster runs three unmodified daemons among simulated peers, and measures what the size
// of the cluster costs them. Each measurement also checks the kernel's state.
package simcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
)

// Daemons is the number of real daemons.
const Daemons = 3

const (
	network              = "sim"
	clientTag, serverTag = "client", "server"
	service              = "web"
	backends             = 10 // simulated endpoints in the service, which have serverTag

	// spareAddresses is the room in each lease for the endpoints that come and go.
	spareAddresses = 4
	patience       = 2 * time.Minute // for any one condition
)

// Config is the size of a cluster.
type Config struct {
	Nodes     int    // including the real daemons
	Endpoints int    // simulated ones, in one dual-stack network
	Heddle    string // the daemons' binary; the default is the one that cluster.Bin finds
	// Quiet is how long a daemon must be idle before it counts as having finished its work. It is for
	// measurements; the checks wait for their own conditions.
	Quiet time.Duration
}

// Cluster is a cluster of real daemons and simulated peers, which all participate in one network.
type Cluster struct {
	*cluster.Cluster
	Config
	Manager   *lab.Host
	Worker    *lab.Host // has a workload in the network
	Bystander *lab.Host // has none

	peers     *Peers
	kernels   io.Closer // answers probes for the peers
	networkID string
	workerID  string
	attached  int // local workloads so far
}

// New creates the hosts, without starting any daemons.
func New(ctx context.Context, name string, cfg Config) (*Cluster, error) {
	if cfg.Nodes <= Daemons || cfg.Endpoints < backends {
		return nil, fmt.Errorf("invalid size of %d nodes and %d endpoints; use at least %d and %d",
			cfg.Nodes, cfg.Endpoints, Daemons+1, backends)
	}
	bin, err := cluster.Bin()
	if err != nil {
		return nil, err
	}
	l, err := lab.New(ctx, name, lab.Config{Hosts: Daemons + 1, Bin: bin})
	if err != nil {
		return nil, err
	}
	kernels, err := answerProbes(l.Host(Daemons + 1))
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return &Cluster{
		Cluster: &cluster.Cluster{Lab: l}, Config: cfg, kernels: kernels,
		Manager: l.Host(1), Worker: l.Host(2), Bystander: l.Host(3),
	}, nil
}

// Close removes the hosts.
func (c *Cluster) Close() error { return errors.Join(c.kernels.Close(), c.Cluster.Close()) }

// Populate forms the cluster, and waits until the worker's kernel has all endpoints.
func (c *Cluster) Populate(ctx context.Context) (err error) {
	if err := c.formDaemons(ctx); err != nil {
		return err
	}
	if c.peers, err = StartPeers(ctx, c.Cluster, []*lab.Host{c.Manager}); err != nil {
		return err
	}

	count := c.Nodes - Daemons
	join := Join{Count: count, Networks: []string{network}, Addresses: c.Endpoints/count + spareAddresses}
	if err := c.peers.Join(ctx, join); err != nil {
		return err
	}
	if err := cluster.Eventually(ctx, patience, func(ctx context.Context) error {
		if err := c.peers.Announce(ctx); err != nil {
			return err
		}
		return c.checkMembers(ctx, c.Manager, c.Worker, c.Bystander)
	}); err != nil {
		return err
	}

	if err := c.peers.Attach(ctx, backends, service, serverTag); err != nil {
		return err
	}
	if err := c.peers.Attach(ctx, c.Endpoints-backends, "", clientTag); err != nil {
		return err
	}
	return c.awaitKernel(ctx)
}

// formDaemons forms a cluster of the real daemons, and attaches the worker's workload.
func (c *Cluster) formDaemons(ctx context.Context) error {
	for _, h := range c.Hosts()[:Daemons] {
		h.Install(c.Heddle)
		if err := h.StartDaemon(); err != nil {
			return err
		}
	}
	if _, err := c.Do(ctx, c.Manager, "init", "--advertise-addr", c.Manager.Addr().String()); err != nil {
		return err
	}
	token, err := c.Do(ctx, c.Manager, "token", "create", "worker", "-q")
	if err != nil {
		return err
	}
	if err := errors.Join(c.Join(ctx, c.Worker, token), c.Join(ctx, c.Bystander, token)); err != nil {
		return err
	}

	if _, err := c.Do(ctx, c.Manager, "network", "create", network, "--subnet", "10.192.0.0/14", "--ipv6"); err != nil {
		return err
	}
	var created struct{ ID string }
	if err := cluster.Daemon(c.Manager).Get(ctx, "/v1/networks/"+network, &created); err != nil {
		return err
	}
	if _, err := c.attach(ctx, nil); err != nil {
		return err
	}
	worker, err := status(ctx, c.Worker)
	c.networkID, c.workerID = created.ID, worker.Node
	return err
}

// attach attaches a workload on the worker, and returns its name.
func (c *Cluster) attach(ctx context.Context, labels map[string]string) (name string, err error) {
	c.attached++
	name = fmt.Sprint("local", c.attached)
	request := map[string]any{"name": name, "network": network, "tags": []string{serverTag}, "labels": labels}
	return name, cluster.Stream(ctx, cluster.Daemon(c.Worker), "/v1/attach", request, nil)
}

func status(ctx context.Context, h *lab.Host) (s cluster.Status, err error) {
	err = cluster.Daemon(h).Get(ctx, "/v1/status", &s)
	return s, err
}

// checkMembers returns an error unless each of the hosts sees all other nodes as alive.
func (c *Cluster) checkMembers(ctx context.Context, hosts ...*lab.Host) error {
	for _, h := range hosts {
		s, err := status(ctx, h)
		if err != nil {
			return err
		}
		alive := 0
		for _, p := range s.Peers {
			if p.State == "alive" {
				alive++
			}
		}
		if alive != c.Nodes-1 {
			return fmt.Errorf("%s sees %d of %d peers as alive", h.Name(), alive, c.Nodes-1)
		}
	}
	return nil
}

// awaitKernel waits until the worker has exactly the entries of the simulated endpoints, and is idle.
func (c *Cluster) awaitKernel(ctx context.Context) error {
	endpoints, err := c.peers.endpoints(ctx)
	if err != nil {
		return err
	}
	return cluster.Eventually(ctx, patience, func(ctx context.Context) error {
		if err := c.settle(ctx, c.Worker); err != nil {
			return err
		}
		differences, err := oracle.CheckRemotes(c.Worker, c.networkID, peerMACs, endpoints)
		if n := len(differences); n > 0 {
			return fmt.Errorf("%d kernel entries differ: %s", n, strings.Join(differences[:min(n, 4)], "; "))
		}
		return err
	})
}

// settle waits until a daemon has used less than a tenth of a core for the quiet period.
func (c *Cluster) settle(ctx context.Context, h *lab.Host) error {
	const window = 250 * time.Millisecond
	if c.Quiet == 0 {
		return nil
	}
	cpu, err := fleet.CPUClock(h)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	for quiet := time.Duration(0); quiet < c.Quiet; {
		before := cpu()
		if err := fleet.Sleep(ctx, window); err != nil {
			return fmt.Errorf("%s did not become idle: %w", h.Name(), err)
		}
		if quiet += window; cpu()-before > window/10 {
			quiet = 0
		}
	}
	return nil
}
