//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/simcluster"
)

const policyRules = 1000

// applyPolicy gives a network policyRules rules, the last of which lets the tag client reach a port
// of the tag server. The others also apply to these tags, so that they all reach the kernel.
func (b *bench) applyPolicy(ctx context.Context, network string, ports ...string) error {
	var text strings.Builder
	text.WriteString("mode = \"enforce\"\n")
	const rule = "[[allow]]\nfrom = [\"tag:client\"]\nto = [\"tag:server\"]\nports = [\"%s\"]\n"
	for i := range policyRules - 1 {
		fmt.Fprintf(&text, rule, fmt.Sprint(10000+2*i, "/tcp"))
	}
	fmt.Fprintf(&text, rule, strings.Join(ports, `", "`))
	const file = "/run/bench-policy.toml"
	h := b.c.Host(1)
	if err := os.WriteFile(h.Path(file), []byte(text.String()), 0o600); err != nil {
		return err
	}
	_, err := b.c.Do(ctx, h, "policy", "apply", network, file)
	return err
}

// taggedPath attaches a client and a server to a network.
func (b *bench) taggedPath(ctx context.Context, network string, from, to *lab.Host) (netPath, error) {
	var server []cluster.Endpoint
	names := [2]string{network + "-client-" + from.Name(), network + "-server-" + to.Name()}
	_, err := b.c.Do(ctx, from, "attach", names[0], "--network", network, "--tag", "client")
	if err == nil {
		_, err = b.c.Do(ctx, to, "attach", names[1], "--network", network, "--tag", "server")
	}
	if err == nil {
		err = cluster.Daemon(to).Get(ctx, "/v1/endpoints?local=1", &server)
	}
	i := slices.IndexFunc(server, func(e cluster.Endpoint) bool { return e.Name == names[1] })
	if err != nil || i < 0 {
		return netPath{}, errors.Join(err, fmt.Errorf("failed to attach %s", names))
	}
	return netPath{
		from: from.Path("/run/netns/" + names[0]), to: to.Path("/run/netns/" + names[1]),
		addr: map[family]netip.Addr{ipv4: server[i].IPv4.Addr()},
	}, nil
}

// policyTraffic compares a network that has 1,000 rules and 10,000 endpoints with one without a
// policy on the same two nodes.
func (b *bench) policyTraffic(ctx context.Context) error {
	var paths [2]netPath
	for i, network := range []string{"closed", "open"} {
		err := client(b.c.Host(1)).createNetwork(ctx, network, fmt.Sprintf("10.%d.0.0/16", 192+i))
		if err == nil {
			paths[i], err = b.taggedPath(ctx, network, b.c.Host(1), b.c.Host(2))
		}
		if err != nil {
			return err
		}
	}
	paths[1].name = "no policy"
	if err := b.applyPolicy(ctx, "closed", fmt.Sprint(flowPort, "/tcp"), fmt.Sprint(flowPort, "/udp")); err != nil {
		return err
	}
	const endpoints = 10_000
	if err := b.simulateEndpoints(ctx, "closed", endpoints); err != nil {
		return err
	}
	var rows []cluster.Network
	if err := b.c.JSON(ctx, b.c.Host(1), &rows, "network", "inspect", "closed"); err != nil {
		return err
	}
	if err := cluster.Eventually(ctx, time.Minute, func(ctx context.Context) error {
		out, err := b.c.Host(1).Output(ctx, "ip", "netns", "exec", rows[0].Namespace, "nft", "list", "map", "bridge", "heddle-policy", "members")
		if n := strings.Count(out, " : 0x"); err == nil && n < endpoints {
			err = fmt.Errorf("the policy has %d of %d endpoints", n, endpoints)
		}
		return err
	}); err != nil {
		return err
	}
	if err := b.awaitFastPath(ctx, "second stage"); err != nil {
		return err
	}
	return b.comparePaths(ctx, paths[0], paths[1], "with a policy: ", map[string]float64{tcp: 0.95, udp: 0.95, roundTrips: 0, newConnections: 0.9})
}

// simulateEndpoints adds endpoints to a network that are only records of simulated peers.
func (b *bench) simulateEndpoints(ctx context.Context, network string, endpoints int) error {
	const count = 10
	peers, err := simcluster.StartPeers(ctx, b.c, b.c.Managers())
	if err != nil {
		return err
	}
	join := simcluster.Join{Count: count, Networks: []string{network}, Addresses: endpoints / count}
	if err := peers.Join(ctx, join); err != nil {
		return err
	}
	return errors.Join(peers.Announce(ctx), peers.Attach(ctx, endpoints, ""))
}

// policyChange measures the CPU time that nodes need to enforce a changed rule.
func (b *bench) policyChange(ctx context.Context) error {
	const network = "changing"
	if err := client(b.c.Host(1)).createNetwork(ctx, network, "10.194.0.0/16"); err != nil {
		return err
	}
	var flows []flow
	for _, h := range b.c.Hosts() {
		path, err := b.taggedPath(ctx, network, h, h)
		if err != nil {
			return err
		}
		f, err := path.udpBurst(ipv4)
		if err != nil {
			return err
		}
		defer f.close()
		flows = append(flows, f)
	}
	var costs [2][]float64
	for i := range 2*max(b.n/10, 2) + 1 {
		allowed, port := i%2 == 1, flowPort
		if !allowed {
			port++
		}
		cost, err := cpuPerNode(ctx, b.c.Hosts(), func() error {
			if err := b.applyPolicy(ctx, network, fmt.Sprint(port, "/udp")); err != nil {
				return err
			}
			return awaitEnforcement(flows, allowed)
		})
		if err != nil {
			return err
		}
		if i > 0 { // the first creates the tables
			costs[i%2] = append(costs[i%2], cost)
		}
	}

	for i, change := range []string{"removed", "added"} {
		b.add(result{
			Name: "daemon CPU time per node for a policy rule " + change + ", with 1,000 rules", Unit: "ms",
			Note: fmt.Sprintf("mean of %d nodes", len(flows)),
		}, costs[i])
	}
	return nil
}

// awaitEnforcement waits until all flows deliver, or until none does if allowed is false.
func awaitEnforcement(flows []flow, allowed bool) error {
	start := time.Now()
	for waiting := slices.Clone(flows); len(waiting) > 0; time.Sleep(time.Millisecond) {
		waiting = slices.DeleteFunc(waiting, func(f flow) bool { return f.delivers() == allowed })
		if time.Since(start) > 30*time.Second {
			return fmt.Errorf("%d nodes do not enforce the change", len(waiting))
		}
	}
	return nil
}

// delivers reports whether a datagram arrives. On one node, it does so before the write returns.
func (f flow) delivers() bool {
	b := make([]byte, 1)
	if _, err := unix.Write(f.out, b); err != nil {
		return false
	}
	_, _, err := unix.Recvfrom(f.in, b, unix.MSG_DONTWAIT)
	return err == nil
}
