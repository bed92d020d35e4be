//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
)

// swarm runs the equivalent benchmarks for Docker Swarm in the same kind of lab.
func (b *bench) swarm(ctx context.Context) (err error) {
	if err := dockerd.Missing(); err != nil {
		fmt.Fprintln(os.Stderr, "skipping the Swarm benchmarks:", err)
		return nil
	}
	s, err := newSwarmLab(ctx, 3, 3)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	for _, part := range []func(context.Context, *swarmLab) error{
		b.swarmJoins, b.swarmMemory, b.swarmAttaches, b.swarmConvergence,
		b.swarmTraffic, b.swarmLeader,
	} {
		if err := part(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

type swarmNode struct {
	ID            string
	Description   struct{ Hostname string }
	Status        struct{ State string }
	ManagerStatus *struct {
		Leader       bool
		Reachability string
	}
}

// swarmJoins forms the swarm and measures the workers' joins.
func (b *bench) swarmJoins(ctx context.Context, s *swarmLab) error {
	first := s.engines[s.Host(1)]
	if _, err := first.Call(ctx, "POST", "/swarm/init", map[string]any{
		"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": s.Host(1).Addr(),
	}); err != nil {
		return err
	}
	var tokens struct {
		JoinTokens struct{ Worker, Manager string }
	}
	if err := first.Get(ctx, "/swarm", &tokens); err != nil {
		return err
	}
	var joins []float64
	for i, h := range s.nodes()[1:] {
		token := tokens.JoinTokens.Worker
		if i+1 < s.managers {
			token = tokens.JoinTokens.Manager
		}
		took, err := timed(func() error { return s.join(ctx, s.Host(1), h, token) })
		if err != nil {
			return err
		}
		if i+1 >= s.managers {
			joins = append(joins, took)
		}
	}
	var docker struct{ Version string }
	if err := first.Get(ctx, "/version", &docker); err != nil {
		return err
	}
	b.add(result{
		Name: "swarm: worker join → listed as ready", Unit: "ms",
		Note: "all Swarm rows: Docker " + docker.Version,
	}, joins)
	return nil
}

func (s *swarmLab) join(ctx context.Context, manager, h *lab.Host, token string) error {
	_, err := s.engines[h].Call(ctx, "POST", "/swarm/join", map[string]any{
		"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": h.Addr(),
		"RemoteAddrs": []string{manager.Addr().String() + ":2377"}, "JoinToken": token,
	})
	if err != nil {
		return err
	}
	return cluster.Eventually(ctx, 20*time.Second, func(ctx context.Context) error {
		nodes, err := s.listNodes(ctx, manager)
		for _, n := range nodes {
			if n.Description.Hostname == h.Name() && n.Status.State == "ready" {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("%s is not ready", h.Name()))
	})
}

func (s *swarmLab) listNodes(ctx context.Context, h *lab.Host) (nodes []swarmNode, err error) {
	err = s.engines[h].Get(ctx, "/nodes", &nodes)
	return nodes, err
}

func (b *bench) swarmMemory(_ context.Context, s *swarmLab) error {
	var daemons, helpers []float64
	for _, h := range s.nodes() {
		d, c, err := dockerRSS(h)
		if err != nil {
			return err
		}
		daemons, helpers = append(daemons, d), append(helpers, c)
	}
	b.add(result{Name: "swarm: dockerd RSS per host, idle", Unit: "MiB"}, daemons)
	b.add(result{Name: "swarm: containerd RSS per host, idle", Unit: "MiB"}, helpers)
	return nil
}

// swarmAttaches measures how much time networking adds to a container start, on a node that already
// has an endpoint in the network and on one that has none.
func (b *bench) swarmAttaches(ctx context.Context, s *swarmLab) error {
	id, err := s.engines[s.Host(1)].createOverlay(ctx, "attach")
	if err != nil {
		return err
	}
	keeper := s.engines[s.Host(5)]
	if _, err := keeper.run(ctx, "keep", "attach"); err != nil {
		return err
	}
	for _, at := range []struct {
		name string
		h    *lab.Host
		n    int
	}{
		{"network share of a container start, overlay", s.Host(5), max(5, b.n/10)},
		{"network share of a container start, a node's first on an overlay", s.Host(4), max(5, b.n/10)},
	} {
		f := result{Name: "swarm: " + at.name, Unit: "ms"}
		if err := b.measureStarts(ctx, s.engines[at.h], at.n, time.Second, []startSeries{
			{f, func(int) string { return "attach" }},
		}); err != nil {
			return err
		}
	}
	if err := keeper.remove(ctx, "keep"); err != nil {
		return err
	}
	return s.engines[s.Host(1)].removeOverlay(ctx, id)
}

// removeProbe removes the container and waits for Swarm's asynchronous cleanup. Until that
// finishes, the network may linger on a node without endpoints, or a start may fail with "network
// not found".
func removeProbe(ctx context.Context, e engine) error {
	if err := e.remove(ctx, "probe"); err != nil {
		return err
	}
	return sleepUntil(ctx, time.After(time.Second))
}

// swarmConvergence measures the time from a container's link joining the local bridge until its
// entries exist on another node.
func (b *bench) swarmConvergence(ctx context.Context, s *swarmLab) error {
	id, err := s.engines[s.Host(1)].createOverlay(ctx, "conv")
	if err != nil {
		return err
	}
	watchers := map[*lab.Host]*fdbWatcher{}
	observer, origin := s.Host(6), s.Host(5)
	for _, h := range []*lab.Host{observer, origin} {
		if _, err := s.engines[h].run(ctx, "keep", "conv"); err != nil {
			return err
		}
		w, err := watchNS(h.Path("/run/docker/netns/1-" + id[:10]))
		if err != nil {
			return err
		}
		defer w.close()
		watchers[h] = w
	}
	e := s.engines[origin]
	took, err := repeat(max(5, b.n/5), func(int) (float64, error) {
		start := time.Now()
		c, err := e.run(ctx, "probe", "conv")
		if err != nil {
			return 0, err
		}
		arrived, err := swarmEntries(ctx, watchers[observer],
			c.NetworkSettings.Networks["conv"].MacAddress)
		if err != nil {
			return 0, err
		}
		local := watchers[origin].firstEntryAfter(start)
		return ms(arrived.Sub(local)), removeProbe(ctx, e)
	})
	if err != nil {
		return err
	}
	b.add(result{Name: "swarm: endpoint created → programmed on another node", Unit: "ms"}, took)
	return errors.Join(e.remove(ctx, "keep"), s.engines[observer].remove(ctx, "keep"),
		s.engines[s.Host(1)].removeOverlay(ctx, id))
}

// swarmEntries returns the time of a MAC's second entry. Swarm writes one FDB entry and one
// neighbor entry.
func swarmEntries(ctx context.Context, w *fdbWatcher, mac string) (at time.Time, err error) {
	err = cluster.Eventually(ctx, 5*time.Second, func(context.Context) error {
		times := w.entryTimes(mac)
		if len(times) < 2 {
			return fmt.Errorf("saw %d of 2 entries for %s", len(times), mac)
		}
		at = times[1]
		return nil
	})
	return at, err
}

// firstEntryAfter returns the time of the first entry, for any MAC, after the given time.
func (w *fdbWatcher) firstEntryAfter(after time.Time) (first time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, times := range w.added {
		for _, t := range times {
			if t.After(after) && (first.IsZero() || t.Before(first)) {
				first = t
			}
		}
	}
	return first
}

// swarmTraffic is the traffic step for a Swarm overlay.
func (b *bench) swarmTraffic(ctx context.Context, s *swarmLab) error {
	id, err := s.engines[s.Host(1)].createOverlay(ctx, "flow")
	if err != nil {
		return err
	}
	overlay := netPath{addr: map[family]netip.Addr{}}
	for i, end := range []*string{&overlay.from, &overlay.to} {
		h := s.Host(4 + i)
		c, err := s.engines[h].run(ctx, "flow", "flow")
		if err != nil {
			return err
		}
		*end, overlay.addr[ipv4] = s.engines[h].NetNS(c), c.NetworkSettings.Networks["flow"].IPAddress
	}
	const mtu = 1450 // Docker's MTU on a 1500-byte underlay
	baseline, err := plainVXLAN(ctx, s.Host(7), s.Host(8), mtu)
	if err != nil {
		return err
	}
	if err := b.comparePaths(ctx, overlay, baseline, "swarm: ", nil); err != nil {
		return err
	}
	return errors.Join(s.engines[s.Host(4)].remove(ctx, "flow"),
		s.engines[s.Host(5)].remove(ctx, "flow"), s.engines[s.Host(1)].removeOverlay(ctx, id))
}

// swarmLeader kills the leader's dockerd and retries creating a network on the other managers until
// it succeeds.
func (b *bench) swarmLeader(ctx context.Context, s *swarmLab) error {
	took, err := repeat(max(2, b.n/50), func(i int) (float64, error) {
		leader, others, err := s.leader(ctx)
		if err != nil {
			return 0, err
		}
		if err := s.engines[leader].Kill(); err != nil {
			return 0, err
		}
		tries := 0
		took, err := timed(func() error {
			return cluster.Eventually(ctx, time.Minute, func(ctx context.Context) error {
				// Without a leader the request would hang.
				ctx, cancel := context.WithTimeout(ctx, time.Second/2)
				defer cancel()
				tries++
				_, err := s.engines[others[tries%len(others)]].createOverlay(ctx,
					fmt.Sprintf("leader-%d-%d", i, tries))
				return err
			})
		})
		if err != nil {
			return 0, err
		}
		if err := s.engines[leader].Start(ctx); err != nil {
			return 0, err
		}
		return took, cluster.Eventually(ctx, time.Minute, func(ctx context.Context) error {
			return s.allReachable(ctx, others[0])
		})
	})
	if err != nil {
		return err
	}
	b.add(result{
		Name: "swarm: leader killed → next write accepted", Unit: "ms",
		Note: "each attempt times out after 0.5 s",
	}, took)
	return nil
}

// leader returns the Raft leader and the other managers.
func (s *swarmLab) leader(ctx context.Context) (leader *lab.Host, others []*lab.Host, err error) {
	nodes, err := s.listNodes(ctx, s.Host(1))
	if err != nil {
		return nil, nil, err
	}
	for _, h := range s.Hosts()[:s.managers] {
		isLeader := false
		for _, n := range nodes {
			isLeader = isLeader || n.Description.Hostname == h.Name() && n.ManagerStatus != nil &&
				n.ManagerStatus.Leader
		}
		if isLeader {
			leader = h
		} else {
			others = append(others, h)
		}
	}
	if leader == nil {
		return nil, nil, errors.New("the swarm has no leader")
	}
	return leader, others, nil
}

func (s *swarmLab) allReachable(ctx context.Context, manager *lab.Host) error {
	nodes, err := s.listNodes(ctx, manager)
	reachable := 0
	for _, n := range nodes {
		if n.ManagerStatus != nil && n.ManagerStatus.Reachability == "reachable" {
			reachable++
		}
	}
	if err == nil && reachable < s.managers {
		err = fmt.Errorf("%d managers are reachable", reachable)
	}
	return err
}
