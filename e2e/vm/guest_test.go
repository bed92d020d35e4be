//go:build linux

package vm_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/vm"
)

// A Debian guest configures itself by DHCP and router advertisements. A container on another host
// reaches it by name after the first boot, after a move to another host, and after a reboot.
//
//heddle:tier release
func TestDebianGuest(t *testing.T) {
	if reason := vm.Missing(); reason != "" {
		t.Skip(reason)
	}
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	l, err := vm.NewGuest(ctx)
	must(err)
	defer l.Close()
	c, err := cluster.New(ctx, t.Name(), cluster.Config{Managers: 1, Workers: 2})
	must(err)
	defer c.Close()
	l.CPUMeter().Report(t)
	c.CPUMeter().Report(t)
	env, guest, engine := testEnv{Lab: l, t: t}, l.Hosts()[0], dockerd.New(c.Host(1))
	defer engine.Close()
	must(engine.Start(ctx))
	must(engine.ImportBusybox(ctx))
	must(c.Host(1).Run(ctx, "heddle", "network", "create", "app", "--subnet", "10.71.0.0/24,fd00:71::/64"))
	docker := func(args ...string) func(context.Context) error {
		return func(ctx context.Context) error { _, err := engine.Do(ctx, args...); return err }
	}
	env.waitFor("Docker has the network", docker("network", "inspect", "app"))
	must(docker("run", "-d", "--name", "web", "--network", "app", dockerd.Busybox, "sleep", "3600")(ctx))

	const mac = "52:54:00:71:00:09"
	bootOn := func(h *lab.Host, flags ...string) {
		t.Helper()
		must(h.Run(ctx, append([]string{"heddle", "attach", "vm1", "--network", "app", "--tap", "tap0"}, flags...)...))
		must(guest.BootInNetns(ctx, h.Path("/proc/1/ns/net"), vm.NIC{Tap: "tap0", MAC: mac}))
	}
	checkGuest := func(when string) {
		t.Helper()
		env.waitFor(when, func(ctx context.Context) error {
			config, err := guest.Output(ctx, "sh", "-c", "ip addr show eth0 -tentative; ip route; ip -6 route; cat /run/systemd/netif/links/*")
			for _, want := range []string{
				"10.71.0.200/24", "fd00:71::200/128", "mtu 1450", "default via 10.71.0.1", "fd00:71::/64 dev eth0",
				"default via fe80::68:65ff:fe64:1", "DNS=10.71.0.1 fd00:71::1", "DOMAINS=heddle.internal",
			} {
				if err == nil && !strings.Contains(config, want) {
					err = fmt.Errorf("the guest lacks %q:\n%s", want, config)
				}
			}
			return err
		})
		for _, family := range []string{"-4", "-6"} {
			must(docker("exec", "web", "busybox", "ping", family, "-c1", "-W10", "-s1400", "vm1")(ctx))
		}
		// Nothing in the image writes resolv.conf.
		env.run(guest, "sh", "-ec", "echo nameserver fd00:71::1 >/etc/resolv.conf; ping -c1 web; ping -c1 fe80::68:65ff:fe64:1%eth0")
	}
	bootOn(c.Host(2), "--mac", mac, "--ip", "10.71.0.200", "--ip6", "fd00:71::200")
	checkGuest("after the first boot")
	must(guest.PowerOff())
	bootOn(c.Host(3))
	checkGuest("after the move")
	must(guest.Reboot(ctx))
	checkGuest("after the reboot")
	var s cluster.Status
	must(c.JSON(ctx, c.Host(3), &s, "status", "--format", "json"))
	for name, n := range s.Counters {
		if strings.Contains(name, "forged") {
			t.Errorf("the guest spoofed nothing, but counter %s is %d", name, n)
		}
	}
}
