//go:build linux

package services

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// allowResets lets the time pass within which a node would reset a connection.
func allowResets() { time.Sleep(time.Second) }

// A namespace that has lost its path still has its sockets.
func TestLostPathKeepsConnections(t *testing.T) {
	harness.Parallel(t)
	p := startProof(t, 1)
	p.Sh(p.far, "ip netns add db; ip -n db link set lo up; touch /run/netns/alias; mount --bind /run/netns/db /run/netns/alias")
	t.Cleanup(func() { _ = p.far.Run(context.Background(), "ip", "netns", "del", "db") })
	e := p.Attach(p.far, "db", "net", "--netns", "/run/netns/alias")
	s := p.listen(p.far, e)
	direct := p.connect(s, p.near, "client", s.addrs...)

	p.Sh(p.far, "ip netns del alias")
	p.AwaitShell(p.far, "heddle endpoint ls --local | grep -q lost")
	allowResets()
	p.Attach(p.far, "db", "net", "--netns", "/run/netns/db")
	p.wantOpen("lost and attached again", direct)
}

// A client that is detached and attached again keeps its connections to a virtual IP.
func TestReattachedClientKeepsConnections(t *testing.T) {
	harness.Parallel(t)
	p := startProof(t, 1)
	vips := atPort80(p.CreateVIPService(p.near, "net"))
	s := p.listen(p.far, p.attachIn(p.far, "db", "--service", "shop"))
	for name, flags := range map[string][]string{"sockets": nil, "rules": {"--label", "heddle.socket-balancing=false"}} {
		e := p.attachIn(p.near, name, flags...)
		all := p.connect(s, p.near, name, slices.Concat(vips, s.addrs)...)
		p.Heddle(p.near, "detach", name)
		allowResets()
		p.attachIn(p.near, name, append(flags, "--ip", e.IPv4.Addr().String(), "--ip6", e.IPv6.Addr().String(), "--mac", e.MAC)...)
		allowResets()
		p.wantOpen("detached and attached again", all)
	}
}

// A virtual machine that is a backend migrates away and back, so that the simulated guest can stay in place.
//
//heddle:tier release
func TestMigratingBackendKeepsConnections(t *testing.T) {
	harness.Parallel(t)
	p := startProof(t, 2)
	p.CreateVIPService(p.near, "net", "--publish", "8080:8080")
	vm := p.Attach(p.far, "vm1", "net", "--tap", "tap0", "--service", "shop", "--publish", "9090:8080")
	p.Sh(p.far, "ip netns add guest; ip -n guest link set lo up; ip -n guest tuntap add eth0 mode tap")
	t.Cleanup(func() { _ = p.far.Run(context.Background(), "ip", "netns", "del", "guest") })
	g := harness.VMEnv{Env: p.Env}
	g.Boot(p.far, vm, "eth0")
	s := p.listen(p.far, cluster.Endpoint{Name: "guest", IPv4: vm.IPv4, IPv6: vm.IPv6})
	at := netip.AddrPortFrom
	for i := range 6 {
		all := p.connect(s, p.Spare()[0], "", at(p.near.Addr(), 8080), at(p.far.Addr(), 8080), at(p.Host(3).Addr(), 8080))
		p.AwaitShell(p.far, "! ip netns exec guest ss -Htno state established | grep -q timer") // a late ACK would be refused
		p.Heddle(p.Host(3), "attach", "vm1", "--network", "net", "--tap", "tap0")
		allowResets()
		p.Heddle(p.far, "attach", "vm1", "--network", "net", "--tap", "tap0")
		p.Sh(p.far, "ip -n guest addr flush dev eth0 scope global")
		g.Boot(p.far, vm, "eth0")
		allowResets()
		p.wantOpen(fmt.Sprint("round ", i), all)
	}
}

// A policy excludes a node by mistake, and is corrected.
func TestCorrectedNodeSelectorKeepsConnections(t *testing.T) {
	harness.Parallel(t)
	p := startProof(t, 1)
	p.CreateVIPService(p.near, "net", "--publish", "8080:8080")
	s := p.listen(p.far, p.attachIn(p.far, "db", "--service", "shop"))
	p.Heddle(p.near, "node", "update", p.near.Name(), "--label-add", "zone=prod")
	all := slices.Concat(p.connect(s, p.near, "client", s.addrs...), p.connectFromOutside(s, 8080, p.near, p.far))
	p.AwaitShell(p.far, "! ip netns exec db ss -Htno state established | grep -q timer") // a late ACK would be refused

	const rules = "[[allow]]\nfrom = ['*', 'outside', 'host']\nto = ['*']\nports = ['8080/tcp']\n"
	p.ApplyRestrictions(p.near, "net", "nodes = 'zone=prod'\n"+rules)
	allowResets()
	p.ApplyRestrictions(p.near, "net", rules)
	p.connectFromOutside(s, 8080, p.near) // the path is back
	allowResets()
	p.wantOpen("after the correction", all)
}
