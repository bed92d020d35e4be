//go:build linux

package underlay

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/internal/testenv"
)

// All hosts change address while isolated from each other. Giving one node the new addresses
// reunites the cluster.
func TestAllHostsAreRenumbered(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 3})
	a, b := env.Host(1), env.Host(2)
	net := env.CreateNetwork(a)
	env.Attach(a, "a", net)
	e := env.Attach(b, "b", net)
	for _, h := range env.Hosts() {
		if err := env.Cut(h); err != nil {
			t.Fatal(err)
		}
	}
	var all sync.WaitGroup
	var newAddrs []string
	for i, h := range env.Hosts() {
		at := fmt.Sprintf("192.168.77.%d", 111+i)
		newAddrs = append(newAddrs, at)
		all.Go(func() {
			if err := env.SetAddr(h, netip.MustParseAddr(at)); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	for i, h := range env.Hosts() {
		env.WaitFor(testenv.Timeout, "the host detects its new address", func(ctx context.Context) error {
			out, err := env.Do(ctx, h, "status", "--format", "{{.Addr}}")
			if err == nil && out != newAddrs[i] {
				err = errors.New(out)
			}
			return err
		})
	}
	for _, h := range env.Hosts() {
		if err := env.Lab.Join(h); err != nil {
			t.Fatal(err)
		}
	}
	if out, _ := env.Do(t.Context(), a, "doctor"); !strings.Contains(out, "heddle node update "+a.Name()+" --nodes") {
		t.Errorf("doctor does not mention --nodes: %s", out)
	}
	env.Heddle(a, "node", "update", a.Name(), "--nodes", strings.Join(newAddrs[1:], ","))
	env.WaitFor(testenv.Timeout, "a write succeeds", func(ctx context.Context) error {
		_, err := env.Do(ctx, a, "network", "create", "after")
		return err
	})
	env.WaitFor(testenv.Timeout, "the workloads reach each other", func(context.Context) error { return env.Ping(a, "a", e.IPv4.Addr()) })
	env.WaitFor(testenv.Timeout, "node ls shows the new addresses", func(ctx context.Context) error {
		out, err := env.Do(ctx, b, "node", "ls", "--format", "{{.Addr}}")
		if err == nil && out != strings.Join(newAddrs, ":5377\n")+":5377" {
			err = errors.New(out)
		}
		return err
	})
}

// node update moves a node to another address of its host, but only when run on that node.
func TestNodeUpdateAdvertiseAddr(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	net := env.CreateNetwork(m)
	env.Attach(m, "m", net)
	e := env.Attach(a, "a", net)
	env.Sh(a, "ip addr add 192.168.77.120/24 dev eth0")
	env.HeddleFails(m, 1, []string{a.Name(), "on that node"}, "node", "update", a.Name(), "--advertise-addr", "192.168.77.120")
	env.HeddleFails(a, 1, []string{"not an IP address or an interface"}, "node", "update", a.Name(), "--advertise-addr", "eth7")
	if output := env.Heddle(a, "node", "update", a.Name(), "--advertise-addr", "192.168.77.120"); !strings.Contains(output, "192.168.77.120") {
		t.Errorf("node update printed %q", output)
	}
	env.WaitFor(testenv.Timeout, "node inspect shows the new address", func(ctx context.Context) error {
		at, err := env.Do(ctx, m, "node", "inspect", a.Name(), "--format", "{{.Addr}}")
		if err == nil && at != "192.168.77.120:5377" {
			err = errors.New(at)
		}
		return err
	})
	env.CheckReachable(m, "m", e)
}
