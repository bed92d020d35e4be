//go:build linux

package underlay

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A network's MTU follows the underlay's while endpoints are attached. A packet of exactly that
// size is not fragmented, in the overlay or on the underlay, and a packet one byte larger is
// rejected at the sender.
func TestTheMTUFollowsTheUnderlay(t *testing.T) {
	harness.Parallel(t)
	for _, underlay := range []struct {
		name     string
		addr     func(*lab.Host) netip.Addr
		overhead func(harness.NetworkKind) int
	}{
		{"IPv4", (*lab.Host).Addr, func(k harness.NetworkKind) int { return k.Overhead4 }},
		{"IPv6", (*lab.Host).Addr6, func(k harness.NetworkKind) int { return k.Overhead6 }},
	} {
		t.Run(underlay.name, func(t *testing.T) {
			env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true, MTU: 9000}})
			a, b := env.Host(1), env.Host(2)
			env.Heddle(a, "init", "--advertise-addr", underlay.addr(a).String())
			env.Heddle(b, "join", netip.AddrPortFrom(underlay.addr(a), 5377).String(), "--token", env.Heddle(a, "token", "create", "worker", "-q"))
			for _, k := range harness.NetworkKinds {
				env.Heddle(a, append([]string{"network", "create", k.Name, "--ipv6"}, k.Flags...)...)
				env.Attach(a, k.Name, k.Name)
				env.Attach(b, k.Name, k.Name)
			}
			awaitAll := func(within time.Duration, mtu int) {
				t.Helper()
				for _, k := range harness.NetworkKinds {
					awaitMTU(env, within, a, b, k.Name, mtu-underlay.overhead(k))
				}
			}
			awaitAll(testenv.Timeout, 9000)
			for _, mtu := range []int{1500, 1450} {
				setUnderlayMTU(env, mtu, a, b)
				awaitAll(testenv.Timeout, mtu)
			}
			if *harness.Rounds > 1 { // make soak
				setUnderlayMTU(env, 1500, a, b)
				awaitAll(65*time.Second, 1500) // the MTU rises only after it has been stable for a minute
			}
		})
	}
}

// setUnderlayMTU changes the underlay MTU of the hosts.
func setUnderlayMTU(env harness.Env, mtu int, hosts ...*lab.Host) {
	env.T.Helper()
	for _, h := range hosts {
		if err := env.SetMTU(h, mtu); err != nil {
			env.T.Fatal(err)
		}
	}
}

// awaitMTU waits until a network has the given MTU on both hosts, and exactly that size passes
// unfragmented between their workloads, which are named after the network.
func awaitMTU(env harness.Env, within time.Duration, a, b *lab.Host, network string, mtu int) {
	env.T.Helper()
	start := time.Now()
	to := harness.EndpointAddrs(env.Endpoint(b, network))
	env.WaitFor(within, fmt.Sprintf("an MTU of %d in %s", mtu, network), func(ctx context.Context) error {
		for _, h := range []*lab.Host{a, b} {
			out, err := h.Output(ctx, harness.InNetns(network, []string{"cat", "/sys/class/net/eth0/mtu"})...)
			if err != nil || strings.TrimSpace(out) != fmt.Sprint(mtu) {
				return fmt.Errorf("the MTU on %s is %s: %w", h.Name(), strings.TrimSpace(out), err)
			}
		}
		stopCapture := env.StartCapture("", a, b)
		errs := []error{env.PingUnfragmented(a, network, mtu, to)}
		for _, one := range to {
			if err := env.PingUnfragmented(a, network, mtu+1, []netip.Addr{one}); err == nil || !strings.Contains(err.Error(), "message too long") {
				errs = append(errs, fmt.Errorf("a packet to %s that exceeds the MTU was not rejected: %w", one, err))
			}
		}
		if c := stopCapture(); c.Fragments > 0 || c.Frames < 4 {
			errs = append(errs, fmt.Errorf("underlay capture: %+v", c))
		}
		return errors.Join(errs...)
	})
	env.T.Logf("%s: %d after %s", network, mtu, time.Since(start).Round(time.Millisecond))
}

// If the underlay cannot carry IPv6's minimum MTU plus the encapsulation, IPv6 packets are
// fragmented on the underlay. IPv4 is given a size that needs no fragmentation.
func TestIPv6OverASmallUnderlay(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	env.Heddle(a, "network", "create", "net", "--ipv6")
	env.Attach(a, "a", "net")
	e := env.Attach(b, "b", "net")
	setUnderlayMTU(env, 1320, a, b)
	for workload, h := range map[string]*lab.Host{"a": a, "b": b} {
		env.WaitFor(testenv.Timeout, "the MTU of "+workload, func(ctx context.Context) error {
			return h.Run(ctx, harness.InNetns(workload, []string{"grep", "-qx", "1280", "/sys/class/net/eth0/mtu"})...)
		})
	}
	stopCapture := env.StartCapture("", a)
	if err := errors.Join(env.PingUnfragmented(a, "a", 1280, []netip.Addr{e.IPv6.Addr()}), env.PingUnfragmented(a, "a", 1270, []netip.Addr{e.IPv4.Addr()})); err != nil {
		t.Error(err)
	}
	if c := stopCapture(); c.Fragments != 2 { // the IPv6 request and its reply
		t.Errorf("underlay capture: %+v", c)
	}

	setUnderlayMTU(env, 1300, a, b)
	for _, k := range harness.NetworkKinds { // IPv4 only
		env.Heddle(a, append([]string{"network", "create", k.Name}, k.Flags...)...)
		env.Attach(a, k.Name, k.Name)
		to := harness.EndpointAddrs(env.Attach(b, k.Name, k.Name))
		env.WaitFor(testenv.Timeout, "an unfragmented packet in "+k.Name, func(context.Context) error { return env.PingUnfragmented(a, k.Name, 1250, to) })
	}
}
