//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// externalNetns returns the network namespace of a client outside the cluster.
func (b *bench) externalNetns() string { return b.c.Spare()[0].Path("/proc/1/ns/net") }

func ingressPortSpec(port int) []map[string]any {
	return []map[string]any{{"proto": "tcp", "port": port, "target": flowPort, "mode": "ingress"}}
}

// publish creates a service with an ingress port. Its backends are the workloads that name it and
// those created by startBackend.
func (b *bench) publish(ctx context.Context, network, name string, port int) error {
	_, err := b.createServiceFromSpec(ctx, map[string]any{
		"network": network, "name": name, "mode": "vip", "publish": ingressPortSpec(port),
		"selector": map[string]string{"tier": "all"},
	})
	return err
}

// startBackend attaches a workload that accepts connections until the listener is closed.
func startBackend(ctx context.Context, h *lab.Host, network string) (net.Listener, error) {
	if _, err := client(h).attachWith(ctx, map[string]any{
		"name": "backend", "network": network, "labels": map[string]string{"tier": "all"},
	}); err != nil {
		return nil, err
	}
	return acceptIn(h.Path("/run/netns/backend"))
}

func acceptIn(ns string) (l net.Listener, err error) {
	if err := lab.InNetNS(ns, func() (err error) {
		l, err = net.Listen("tcp4", fmt.Sprint(":", flowPort))
		return err
	}); err != nil {
		return nil, err
	}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			c.Close()
		}
	}()
	return l, nil
}

// awaitPort waits until the external client has connected to port on each address.
func (b *bench) awaitPort(port int, at ...netip.Addr) error {
	return lab.InNetNS(b.externalNetns(), func() error {
		for end := time.Now().Add(30 * time.Second); len(at) > 0; {
			c, err := net.DialTimeout("tcp", fmt.Sprint(at[0], ":", port), 10*time.Millisecond)
			switch {
			case err == nil:
				c.Close()
				at = at[1:]
			case time.Now().After(end):
				return err
			default:
				time.Sleep(time.Millisecond)
			}
		}
		return nil
	})
}

// ingressPortCost measures the CPU time of a new ingress port when many exist already.
func (b *bench) ingressPortCost(ctx context.Context) error {
	const services, backends, first = 100, 10, 8000
	manager := client(b.c.Host(1))
	if err := manager.createNetwork(ctx, "ports", "10.214.0.0/16", "fd00:214::/64"); err != nil {
		return err
	}
	for _, h := range b.c.Workers()[:backends] {
		l, err := startBackend(ctx, h, "ports")
		if err != nil {
			return err
		}
		defer l.Close()
	}
	for i := range services {
		if err := b.publish(ctx, "ports", fmt.Sprint("s", i), first+i); err != nil {
			return err
		}
	}
	hosts := slices.Concat(b.c.Managers(), b.c.Workers())
	var nodes []netip.Addr
	for _, h := range hosts {
		nodes = append(nodes, h.Addr())
	}
	if err := b.awaitPort(first+services-1, nodes...); err != nil {
		return err
	}
	costs, err := repeat(min(services, max(5, b.n/10)), func(i int) (float64, error) {
		port := first + services + i
		// Let the nodes finish processing the previous change.
		if err := sleepUntil(ctx, time.After(time.Second/2)); err != nil {
			return 0, err
		}
		return cpuPerNode(ctx, hosts, func() error {
			if _, err := manager.Call(ctx, http.MethodPatch, fmt.Sprint("/v1/services/s", i),
				map[string]any{"publish": ingressPortSpec(port)}); err != nil {
				return err
			}
			return b.awaitPort(port, nodes...)
		})
	})
	b.add(result{
		Name: fmt.Sprintf("daemon CPU time per node for one more published port, with %d ports of %d backends", services, backends),
		Unit: "ms", Note: fmt.Sprintf("mean of %d nodes", len(nodes)),
	}, costs)
	return err
}

// floatingFailover disconnects the active node of a floating IP, which may or may not be the Raft
// leader, and measures the time until a published port is reachable on that IP again.
func (b *bench) floatingFailover(ctx context.Context) error {
	address, first := netip.MustParseAddr("192.168.77.240"), b.c.Host(1)
	if err := client(first).createNetwork(ctx, "floating"); err != nil {
		return err
	}
	l, err := startBackend(ctx, b.c.Workers()[0], "floating")
	if err != nil {
		return err
	}
	defer l.Close()
	if err := errors.Join(b.publish(ctx, "floating", "web", flowPort), first.Run(ctx, "sh", "-ec",
		`for n in n1 n2 n3; do heddle node update $n --label-add edge=yes; done
		heddle address create --node-label edge=yes `+address.String())); err != nil {
		return err
	}
	took, err := repeat(max(5, b.n/6), func(int) (float64, error) {
		activeNode, err := b.awaitActiveNode(ctx)
		if err = errors.Join(err, b.awaitPort(flowPort, address)); err != nil {
			return 0, err
		}
		took, err := timed(func() error {
			return errors.Join(b.c.Cut(activeNode), b.awaitPort(flowPort, address))
		})
		// Avoid overlapping faults: until TCP has reconnected to this node, losing another would
		// lose the majority.
		return took, errors.Join(err, b.c.Lab.Join(activeNode), sleepUntil(ctx, time.After(2*time.Second)))
	})
	b.add(result{
		Name: "floating IP failover: active node disconnected → published port reachable",
		Unit: "ms", Targets: []target{atMost(p99, 1000)},
		Note: "2 s after the previously disconnected node returned",
	}, took)
	return err
}

// awaitActiveNode waits until every manager sees one active node and two standbys for the floating
// IP. It then sleeps for a random part of the voting interval.
func (b *bench) awaitActiveNode(ctx context.Context) (activeNode *lab.Host, err error) {
	err = cluster.Eventually(ctx, 20*time.Second, func(ctx context.Context) error {
		for _, h := range b.c.Managers() {
			var rows []struct {
				Node    string
				Standby []string
			}
			err := client(h).Get(ctx, "/v1/addresses?stale=1", &rows)
			if err != nil || len(rows) != 1 || rows[0].Node == "" || len(rows[0].Standby) != 2 {
				return errors.Join(err, fmt.Errorf("%s sees %v", h.Name(), rows))
			}
			if rows[0].Node == h.Name() {
				activeNode = h
			}
		}
		if activeNode == nil {
			return errors.New("the floating IP moved during the check")
		}
		return nil
	})
	return activeNode, errors.Join(err, sleepUntil(ctx, time.After(rand.N(time.Second/2))))
}
