//go:build linux

package containers

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Containers on a macvlan network that was created through Docker are on the host's segment. heddle
// reconciles their interfaces like those of its own workloads.
func TestDockerMacvlan(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	h, outside := env.StandaloneHost(1), env.Host(2)
	d := env.StartEngines([]*lab.Host{h}, "--live-restore")
	create := func(name string, more ...string) error {
		_, err := d.Engines[h].Do(t.Context(), append([]string{"network", "create", "-d", "heddle", "--ipam-driver", "heddle", "-o", "driver=macvlan", "-o", "parent=eth0", name}, more...)...)
		return err
	}
	if err := create("lan"); err == nil || !strings.Contains(err.Error(), "add --subnet, --gateway") {
		t.Errorf("creating a macvlan network without a subnet: got %v, want a hint to add one", err)
	}
	if err := create("lan", "--subnet", "192.168.77.0/24", "--gateway", "192.168.77.254", "--ip-range", "192.168.77.128/26", "--ipv6", "--subnet", "fd77::/64", "--gateway", "fd77::fe", "--ip-range", "fd77::8000/113"); err != nil {
		t.Fatal(err)
	}
	web := d.RunContainer(h, "web", "lan")
	db := d.RunContainer(h, "db", "lan", "--ip", "192.168.77.150")
	if db != netip.MustParseAddr("192.168.77.150") {
		t.Errorf("the container has address %s, want the one given with --ip", db)
	}
	checkConnectivity := func(when string) {
		t.Helper()
		env.WaitFor(testenv.Timeout, when+": the containers and the external host reach each other", func(ctx context.Context) error {
			return errors.Join(
				outside.Run(ctx, "ping", "-c", "1", "-W", "1", web.String()),
				errOf(d.Engines[h].Do(ctx, "exec", "web", "ping", "-c", "1", "-W", "1", "db")),
				errOf(d.Engines[h].Do(ctx, "exec", "db", "ping", "-c", "1", "-W", "1", outside.Addr().String())),
			)
		})
		if routes := d.Docker(h, "exec", "web", "ip", "route"); !strings.Contains(routes, "default via 192.168.77.254 dev eth0") {
			t.Errorf("%s: the container's routes are\n%s", when, routes)
		}
		if output := env.Heddle(h, "doctor"); strings.Contains(output, "unexpected") || strings.Contains(output, "missing") {
			t.Errorf("%s: doctor reports drift: %s", when, output)
		}
	}
	checkConnectivity("initially")
	c, err := d.Engines[h].Container(t.Context(), "web")
	if err != nil {
		t.Fatal(err)
	}
	if err := outside.Run(t.Context(), "ping", "-c", "1", "-W", "1", c.NetworkSettings.Networks["lan"].GlobalIPv6Address.String()); err != nil {
		t.Error(err)
	}
	link := d.Docker(h, "exec", "web", "cat", "/sys/class/net/eth0/ifindex")

	if err := errors.Join(h.KillDaemon(), h.StartDaemon(), d.Engines[h].Kill(), d.Engines[h].Start(t.Context())); err != nil {
		t.Fatal(err)
	}
	checkConnectivity("after restarts of both daemons")
	if now := d.Docker(h, "exec", "web", "cat", "/sys/class/net/eth0/ifindex"); now != link {
		t.Errorf("the container's interface was recreated: index %s, want %s", now, link)
	}

	d.Docker(h, "restart", "-t", "0", "web")
	if now := d.ContainerAddr(h, "web", "lan"); now != web {
		t.Errorf("the container's address changed from %s to %s", web, now)
	}
	checkConnectivity("after a container restart")

	if c, err = d.Engines[h].Container(t.Context(), "web"); err == nil {
		err = h.Run(t.Context(), "nsenter", "--net="+c.NetworkSettings.SandboxKey, "ip", "link", "del", "eth0")
	}
	if err != nil {
		t.Fatal(err)
	}
	checkConnectivity("after a repair")

	if err := errOf(d.Engines[h].Do(t.Context(), "run", "--rm", "--network", "lan", "--ip", "192.168.77.2", dockerd.Busybox, "true")); err == nil {
		t.Errorf("a container got the address of another machine: %v", err)
	}
	d.Docker(h, "rm", "-f", "web", "db")
	d.Docker(h, "network", "rm", "lan")
	env.WaitFor(testenv.Timeout, "nothing is left behind", func(ctx context.Context) error {
		links, err := h.Output(ctx, "ip", "-o", "link", "show", "type", "macvlan")
		if err == nil && links != "" || env.Heddle(h, "endpoint", "ls", "-q") != "" {
			err = fmt.Errorf("macvlan links or endpoints remain; links: %s", links)
		}
		return err
	})

	env.CreateMacvlan(h, "ours") // a network created through heddle appears in Docker too
	env.WaitFor(testenv.Timeout, "Docker has the network", func(ctx context.Context) error {
		return errOf(d.Engines[h].Do(ctx, "network", "inspect", "ours"))
	})
	d.Docker(h, "run", "--rm", "--network", "ours", dockerd.Busybox, "ping", "-c", "1", "-W", "1", outside.Addr().String())

	env.Heddle(h, "network", "create", "whole", "-d", "macvlan", "-o", "parent=eth0", "--subnet", "192.168.77.0/29") // the hosts use .1 and .2
	env.WaitFor(testenv.Timeout, "Docker has the whole segment's network", func(ctx context.Context) error {
		return errOf(d.Engines[h].Do(ctx, "network", "inspect", "whole"))
	})
	if ip := strings.TrimSpace(d.Docker(h, "run", "--rm", "--network", "whole", dockerd.Busybox, "hostname", "-i")); ip != "192.168.77.3" {
		t.Errorf("the container got %s, want the first address that no host uses", ip)
	}
}

func errOf(_ string, err error) error { return err }
