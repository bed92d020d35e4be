//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/e2e/released"
)

const (
	// maxIdleGrowth is the highest ratio of idle CPU time to the latest release's.
	maxIdleGrowth = 1.1
	// leastTrafficRatio allows for the difference between two identical clusters.
	leastTrafficRatio = 0.97
)

var releaseName = "release " + released.Commit[:8]

// besideRelease runs a function with a second cluster, which runs the latest release.
func (b *bench) besideRelease(ctx context.Context, workers int, run func(release *bench) error) error {
	binary, err := released.Binary(ctx)
	if err != nil {
		return err
	}
	c, err := newCluster(ctx, "bench", cluster.Config{Managers: 1, Workers: workers, Lab: lab.Config{Bin: filepath.Dir(binary)}})
	if err != nil {
		return err
	}
	return errors.Join(run(&bench{c: c, n: b.n}), c.Close())
}

// addIdleGrowth records the CPU time of the release's daemons, and the ratio of ours to it.
func (b *bench) addIdleGrowth(name string, usage map[*lab.Host]fleet.Usage, ours, theirs []*lab.Host) {
	cpu := func(hosts []*lab.Host) (all []float64) {
		for _, h := range hosts {
			all = append(all, usage[h].CPU)
		}
		return all
	}
	b.add(result{Name: releaseName + ": " + name + ": CPU", Unit: percentOfCore}, cpu(theirs))
	b.add(result{
		Name: name + ": CPU relative to " + releaseName, Unit: "ratio", Targets: []target{atMost(median, maxIdleGrowth)},
		Note: fmt.Sprintf("over the same %.0f s", b.idlePeriod().Seconds()),
	}, []float64{medianOf(cpu(ours)) / medianOf(cpu(theirs))})
}

// lastingFailures has a way to fail for each worker. Its client calls the workload of the same name once a second.
var lastingFailures = []struct {
	name, what string
	isOutage   bool
}{
	{"dead", "refused connections", true},
	{"gone", "a name that has gone", true},
	{"optional", "a name that never worked", false},
}

// idleFailing measures workers whose only workload keeps failing. The period starts once the outages
// are listed, and nothing reads the list meanwhile.
func (b *bench) idleFailing(ctx context.Context) error {
	return b.besideRelease(ctx, len(lastingFailures), func(release *bench) error {
		breakOurs, err := b.startFailingClients(ctx)
		breakTheirs, theirErr := release.startFailingClients(ctx)
		if err := errors.Join(err, theirErr, fleet.Sleep(ctx, b.idlePeriod()/2)); err != nil {
			return err
		}
		if err := errors.Join(breakOurs(), breakTheirs(), fleet.Sleep(ctx, b.idlePeriod())); err != nil {
			return err
		}

		ours, theirs := b.c.Workers(), release.c.Workers()
		usage, err := b.whileIdle(ctx, slices.Concat(ours, theirs), nil)
		if err != nil {
			return err
		}
		for i, f := range lastingFailures {
			if err := b.checkOutage(ctx, ours[i], f.isOutage); err != nil {
				return fmt.Errorf("%s: %w", f.what, err)
			}
			name := "idle worker beside a failing client, " + f.what
			b.add(result{Name: name + ": CPU", Unit: percentOfCore}, []float64{usage[ours[i]].CPU})
			b.addIdleGrowth(name, usage, ours[i:i+1], theirs[i:i+1])
		}
		return nil
	})
}

// startFailingClients starts the clients, and the servers on the manager. The function breaks the servers.
func (b *bench) startFailingClients(ctx context.Context) (fail func() error, _ error) {
	m := b.c.Host(1)
	failed := client(m).createNetwork(ctx, "failing")
	start := func(h *lab.Host, name string, command []string) *lab.Process {
		_, attachErr := client(h).attach(ctx, name, "failing")
		p, err := h.Start(lab.Command{Args: append([]string{"ip", "netns", "exec", name}, command...)})
		failed = errors.Join(failed, attachErr, err)
		return p
	}

	dead, gone := start(m, "dead", probe.Args("serve")), start(m, "gone", probe.Args("serve"))
	for i, f := range lastingFailures {
		start(b.c.Workers()[i], f.name+"-client", probe.Args("call", f.name+":80"))
	}
	return func() error { return errors.Join(dead.Kill(), gone.Kill(), client(m).detach(ctx, "gone")) }, failed
}

// checkOutage makes sure that the cost was that of a node that has noticed the failures.
func (b *bench) checkOutage(ctx context.Context, h *lab.Host, want bool) error {
	if b.idlePeriod() < 30*time.Second { // too short for that
		return nil
	}

	var status cluster.Status
	if err := client(h).Get(ctx, "/v1/status", &status); err != nil {
		return err
	}
	if slices.ContainsFunc(status.ProblemList, func(p cluster.Problem) bool { return p.Severity == "outage" }) != want {
		return fmt.Errorf("%s lists %+v, want an outage: %t", h.Name(), status.ProblemList, want)
	}
	return nil
}

// healthyTraffic compares new connections and lookups with those of the latest release.
func (b *bench) healthyTraffic(ctx context.Context) error {
	return b.besideRelease(ctx, 1, func(release *bench) error {
		ours, ourDNS, err := b.namedPath(ctx)
		theirs, theirDNS, theirErr := release.namedPath(ctx)
		if err := errors.Join(err, theirErr); err != nil {
			return err
		}

		// The daemons look at their workloads every few seconds, so the traffic must last longer than that.
		var connections, lookups rates
		for end := time.Now().Add(b.idlePeriod()); time.Now().Before(end); {
			err := connections.round(ctx, pairs,
				func() (flow, error) { return ours.tcpConnections(ipv4) }, func() (flow, error) { return theirs.tcpConnections(ipv4) })
			if err := errors.Join(err, lookups.compareLookups([2]string{ours.from, theirs.from}, [2]netip.Addr{ourDNS, theirDNS})); err != nil {
				return err
			}
		}
		b.addComparison(newConnections, "1,000/s", releaseName, leastTrafficRatio, connections)
		b.addComparison("lookups of a workload, one at a time", "1,000/s", releaseName, leastTrafficRatio, lookups)
		return nil
	})
}

// namedPath returns a path between two nodes, and the name server of its first end.
func (b *bench) namedPath(ctx context.Context) (netPath, netip.Addr, error) {
	if err := client(b.c.Host(1)).createNetwork(ctx, "healthy"); err != nil {
		return netPath{}, netip.Addr{}, err
	}
	path, _, err := b.overlayPath(ctx, "healthy")
	if err != nil {
		return netPath{}, netip.Addr{}, err
	}
	e, err := localEndpoint(ctx, client(b.c.Host(1)), "flow")
	return path, e.IPv4.Masked().Addr().Next(), err
}

// compareLookups adds pairs of rates, each of which it measures in a random order.
func (r *rates) compareLookups(clients [2]string, servers [2]netip.Addr) error {
	for range pairs {
		var rate [2]float64
		for _, i := range rand.Perm(2) {
			if err := lab.InNetNS(clients[i], func() (err error) {
				rate[i], err = lookupRate(servers[i])
				return err
			}); err != nil {
				return err
			}
		}
		r.measured, r.baseline = append(r.measured, rate[0]), append(r.baseline, rate[1])
	}
	return nil
}

func lookupRate(server netip.Addr) (thousandsPerSecond float64, _ error) {
	const queries = 100
	conn, err := net.Dial("udp", netip.AddrPortFrom(server, 53).String())
	if err != nil {
		return 0, err
	}
	defer conn.Close()

	took, err := timed(func() error {
		for range queries {
			reply, _, err := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion("flow.", dns.TypeA), &dns.Conn{Conn: conn})
			if err != nil || len(reply.Answer) == 0 {
				return fmt.Errorf("the lookup of flow returned %v, %v", reply, err)
			}
		}
		return nil
	})
	return queries / took, err
}
