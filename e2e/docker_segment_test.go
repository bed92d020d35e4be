//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Containers on a macvlan network that was created through Docker are on the host's segment. heddle
// reconciles their interfaces like those of its own workloads.
func TestDockerMacvlan(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	h, outside := env.standaloneHost(1), env.Host(2)
	d := env.startEngines([]*lab.Host{h}, "--live-restore")
	create := func(name string, more ...string) error {
		_, err := d.engines[h].Do(t.Context(), append([]string{"network", "create", "-d", "heddle", "--ipam-driver", "heddle", "-o", "driver=macvlan", "-o", "parent=eth0", name}, more...)...)
		return err
	}
	if err := create("lan"); err == nil || !strings.Contains(err.Error(), "add --subnet, --gateway") {
		t.Errorf("creating a macvlan network without a subnet: got %v, want a hint to add one", err)
	}
	if err := create("lan", "--subnet", "192.168.77.0/24", "--gateway", "192.168.77.254", "--ip-range", "192.168.77.128/26", "--ipv6", "--subnet", "fd77::/64", "--gateway", "fd77::fe", "--ip-range", "fd77::8000/113"); err != nil {
		t.Fatal(err)
	}
	web := d.runContainer(h, "web", "lan")
	db := d.runContainer(h, "db", "lan", "--ip", "192.168.77.150")
	if db != netip.MustParseAddr("192.168.77.150") {
		t.Errorf("the container has address %s, want the one given with --ip", db)
	}
	checkConnectivity := func(when string) {
		t.Helper()
		env.waitFor(testenv.Timeout, when+": the containers and the external host reach each other", func(ctx context.Context) error {
			return errors.Join(
				outside.Run(ctx, "ping", "-c", "1", "-W", "1", web.String()),
				errOf(d.engines[h].Do(ctx, "exec", "web", "ping", "-c", "1", "-W", "1", "db")),
				errOf(d.engines[h].Do(ctx, "exec", "db", "ping", "-c", "1", "-W", "1", outside.Addr().String())),
			)
		})
		if routes := d.docker(h, "exec", "web", "ip", "route"); !strings.Contains(routes, "default via 192.168.77.254 dev eth0") {
			t.Errorf("%s: the container's routes are\n%s", when, routes)
		}
		if output := env.heddle(h, "doctor"); strings.Contains(output, "unexpected") || strings.Contains(output, "missing") {
			t.Errorf("%s: doctor reports drift: %s", when, output)
		}
	}
	checkConnectivity("initially")
	c, err := d.engines[h].Container(t.Context(), "web")
	if err != nil {
		t.Fatal(err)
	}
	if err := outside.Run(t.Context(), "ping", "-c", "1", "-W", "1", c.NetworkSettings.Networks["lan"].GlobalIPv6Address.String()); err != nil {
		t.Error(err)
	}
	link := d.docker(h, "exec", "web", "cat", "/sys/class/net/eth0/ifindex")

	if err := errors.Join(h.KillDaemon(), h.StartDaemon(), d.engines[h].Kill(), d.engines[h].Start(t.Context())); err != nil {
		t.Fatal(err)
	}
	checkConnectivity("after restarts of both daemons")
	if now := d.docker(h, "exec", "web", "cat", "/sys/class/net/eth0/ifindex"); now != link {
		t.Errorf("the container's interface was recreated: index %s, want %s", now, link)
	}

	d.docker(h, "restart", "-t", "0", "web")
	if now := d.containerAddr(h, "web", "lan"); now != web {
		t.Errorf("the container's address changed from %s to %s", web, now)
	}
	checkConnectivity("after a container restart")

	if c, err = d.engines[h].Container(t.Context(), "web"); err == nil {
		err = h.Run(t.Context(), "nsenter", "--net="+c.NetworkSettings.SandboxKey, "ip", "link", "del", "eth0")
	}
	if err != nil {
		t.Fatal(err)
	}
	checkConnectivity("after a repair")

	if err := errOf(d.engines[h].Do(t.Context(), "run", "--rm", "--network", "lan", "--ip", "192.168.77.2", dockerd.Busybox, "true")); err == nil {
		t.Errorf("a container got the address of another machine: %v", err)
	}
	d.docker(h, "rm", "-f", "web", "db")
	d.docker(h, "network", "rm", "lan")
	env.waitFor(testenv.Timeout, "nothing is left behind", func(ctx context.Context) error {
		links, err := h.Output(ctx, "ip", "-o", "link", "show", "type", "macvlan")
		if err == nil && links != "" || env.heddle(h, "endpoint", "ls", "-q") != "" {
			err = fmt.Errorf("macvlan links or endpoints remain; links: %s", links)
		}
		return err
	})

	env.createMacvlan(h, "ours") // a network created through heddle appears in Docker too
	env.waitFor(testenv.Timeout, "Docker has the network", func(ctx context.Context) error {
		return errOf(d.engines[h].Do(ctx, "network", "inspect", "ours"))
	})
	d.docker(h, "run", "--rm", "--network", "ours", dockerd.Busybox, "ping", "-c", "1", "-W", "1", outside.Addr().String())

	env.heddle(h, "network", "create", "whole", "-d", "macvlan", "-o", "parent=eth0", "--subnet", "192.168.77.0/29") // the hosts use .1 and .2
	env.waitFor(testenv.Timeout, "Docker has the whole segment's network", func(ctx context.Context) error {
		return errOf(d.engines[h].Do(ctx, "network", "inspect", "whole"))
	})
	if ip := strings.TrimSpace(d.docker(h, "run", "--rm", "--network", "whole", dockerd.Busybox, "hostname", "-i")); ip != "192.168.77.3" {
		t.Errorf("the container got %s, want the first address that no host uses", ip)
	}
}

func errOf(_ string, err error) error { return err }
