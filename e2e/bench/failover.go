//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// The ways in which a client finds a backend.
const (
	byVirtualIP = "virtual IP"
	byName      = "name"
	byPort      = "published port"
)

var failoverPaths = []string{byVirtualIP, byName, byPort}

// The first hosts each have a backend, and the last of them has the fault.
const failoverBackends = 3

type failoverFault struct {
	name   string
	within time.Duration
	inject func(l *lab.Lab, victim, clients []*lab.Host) error
}

const (
	powerLoss  = "a host loses power"
	packetLoss = "30% loss to a node"
)

var nodeFaults = []failoverFault{
	{powerLoss, 2 * time.Second, func(l *lab.Lab, victim, _ []*lab.Host) error {
		_, err := l.PowerOff(victim[0])
		return err
	}},
	{packetLoss, 10 * time.Second, func(l *lab.Lab, victim, _ []*lab.Host) error {
		return l.Loss(victim[0], 30)
	}},
}

var pairFaults = []failoverFault{
	{"two nodes cannot reach each other", 2 * time.Second, (*lab.Lab).Partition},
	{"the data ports are blocked for a pair", 2 * time.Second, func(l *lab.Lab, victim, clients []*lab.Host) error {
		return l.BlockPorts(victim, clients, lab.VXLANPort, lab.WireGuardPort, lab.SecondWireGuardPort)
	}},
}

// reusedPorts follows a power loss: each client reuses the ports of its affected requests while the host
// stays off. Its time counts from the first reuse.
var reusedPorts = failoverFault{name: "source ports are reused after a power loss"}

// failover measures how long a service's new connections fail when a backend becomes unreachable.
func (b *bench) failover(ctx context.Context) error { return b.injectFaults(ctx, nodeFaults) }

// pairFailover is like failover, with a fault between the backend's node and each client's node. Both still
// reach the other backends' nodes.
func (b *bench) pairFailover(ctx context.Context) error { return b.injectFaults(ctx, pairFaults) }

func (b *bench) injectFaults(ctx context.Context, faults []failoverFault) error {
	for _, fault := range faults {
		var runs, reuseRuns [][]outage
		for range min(3, max(1, b.n/20)) {
			outages, reuse, err := runFailover(ctx, fault)
			if err != nil {
				return fmt.Errorf("%s: %w", fault.name, err)
			}
			runs, reuseRuns = append(runs, outages), append(reuseRuns, reuse)
		}
		b.addOutages(fault, runs)
		b.addOutages(reusedPorts, reuseRuns)
	}
	return nil
}

// runFailover uses a new cluster, in which no node remembers an earlier fault or still uses a relay.
func runFailover(ctx context.Context, fault failoverFault) (outages, reuse []outage, err error) {
	nodes := failoverBackends + len(failoverPaths)
	c, err := newCluster(ctx, "failover", cluster.Config{Managers: 1, Workers: nodes - 1, Spare: 1})
	if err != nil {
		return nil, nil, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	ctx, stopBackends := context.WithCancel(ctx)
	defer stopBackends()

	var clients []*serviceClient
	for i, network := range []string{"plain", "encrypted"} {
		more, err := deployFailoverService(ctx, c, network, uint16(i))
		if err != nil {
			return nil, nil, err
		}
		clients = append(clients, more...)
	}

	outages, err = observeOutages(ctx, clients, func() (time.Time, error) {
		if err := awaitSteady(ctx, clients); err != nil {
			return time.Time{}, err
		}
		return time.Now(), fault.inject(c.Lab, []*lab.Host{c.Host(failoverBackends)}, c.Hosts()[failoverBackends:nodes])
	})
	if err != nil || fault.name != powerLoss {
		return outages, nil, err
	}

	for i, client := range clients {
		if len(outages[i].ports) == 0 {
			return nil, nil, fmt.Errorf("%s: no request noticed the fault", client.name)
		}
		client.usePorts(outages[i].ports)
	}
	began := time.Now()
	reuse, err = observeOutages(ctx, clients, func() (time.Time, error) { return began, nil })
	return outages, reuse, err
}

// deployFailoverService creates a network with a service, and returns a client for each path. Each
// uses a node of its own, so that none profits from what a node has learned from another's traffic.
func deployFailoverService(ctx context.Context, c *cluster.Cluster, network string, index uint16) ([]*serviceClient, error) {
	gateway := netip.AddrFrom4([4]byte{10, 215, byte(index), 1})
	vip := netip.AddrFrom4([4]byte{10, 215, byte(index), 250})
	published := 8080 + index
	if err := c.Host(1).Run(ctx, "sh", "-ec", fmt.Sprintf(`heddle network create %[1]s --subnet %s/24 --encrypted=%t
		heddle service create web --network %[1]s --vip %[4]s --publish %d:80`,
		network, gateway.Prev(), network == "encrypted", vip, published)); err != nil {
		return nil, err
	}
	for _, h := range c.Hosts()[:failoverBackends] {
		if err := serveHostName(ctx, h, network); err != nil {
			return nil, err
		}
	}

	const portsPerClient = 20000 // more than a run uses
	var ports []uint16
	for i := range uint16(portsPerClient) {
		ports = append(ports, (1+index)*portsPerClient+i)
	}

	var clients []*serviceClient
	for i, path := range failoverPaths {
		h := c.Host(failoverBackends + 1 + i)
		workload := network + "-" + h.Name()
		s := &serviceClient{name: network + ", by " + path, ns: h.Path("/run/netns/" + workload), to: netip.AddrPortFrom(vip, 80)}
		if path == byName {
			s.resolver = netip.AddrPortFrom(gateway, 53)
		}
		if path == byPort {
			s.ns, s.to = c.Spare()[0].Path("/proc/1/ns/net"), netip.AddrPortFrom(h.Addr(), published)
		} else if _, err := client(h).attach(ctx, workload, network); err != nil {
			return nil, err
		}
		s.usePorts(ports)
		clients = append(clients, s)
	}
	return clients, nil
}

// serveHostName attaches a backend that sends its host's name to each client, until ctx ends.
func serveHostName(ctx context.Context, h *lab.Host, network string) error {
	name := network + "-" + h.Name()
	if _, err := client(h).attachWith(ctx, map[string]any{"name": name, "network": network, "service": "web"}); err != nil {
		return err
	}
	var l net.Listener
	if err := lab.InNetNS(h.Path("/run/netns/"+name), func() (err error) {
		l, err = net.Listen("tcp4", ":80")
		return err
	}); err != nil {
		return err
	}

	context.AfterFunc(ctx, func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_, _ = io.WriteString(conn, h.Name()) // the client notices a failure
			conn.Close()
		}
	}()
	return nil
}

// The endings of the names of a client's two results.
const (
	recoverySuffix = ": recovery"
	failedSuffix   = ": failed"
)

// addOutages records the runs of a fault, which each have one outage for each client.
func (b *bench) addOutages(fault failoverFault, runs [][]outage) {
	for i, first := range runs[0] {
		name := fault.name + ", " + first.client
		recovery := result{Name: name + recoverySuffix, Unit: "s", Targets: []target{atMost(statMax, fault.within.Seconds())}}
		var seconds, failed []float64
		unrecovered := 0
		for _, run := range runs {
			seconds, failed = append(seconds, run[i].lasted.Seconds()), append(failed, float64(run[i].failed))
			if run[i].lasted > outageLimit {
				unrecovered++
			}
		}

		if unrecovered > 0 {
			recovery.Note = fmt.Sprintf("no recovery within %.0f s in %d of %d runs", outageLimit.Seconds(), unrecovered, len(runs))
		}
		b.add(recovery, seconds)
		b.add(result{Name: name + failedSuffix, Unit: "requests"}, failed)
	}
}
