//go:build linux

package services

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// wantSurvivors is like wantOpen, but reports every connection.
func (p proofEnv) wantSurvivors(when string, all []idlePair) {
	p.T.Helper()
	results := make([]chan error, len(all))
	for i, c := range all {
		results[i] = make(chan error, 1)
		go func() {
			_, err := c.client.Write([]byte{1})
			if err = errors.Join(err, readSoon(c.server)); err == nil {
				_, err = c.server.Write([]byte{1})
				err = errors.Join(err, readSoon(c.client))
			}
			results[i] <- err
		}()
	}
	for i, c := range all {
		if err := <-results[i]; err != nil {
			p.T.Errorf("%s: %s is broken: %q", when, c.way, err)
		} else {
			p.T.Logf("%s: %s survives", when, c.way)
		}
	}
}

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
	time.Sleep(time.Second)
	p.Attach(p.far, "db", "net", "--netns", "/run/netns/db")
	p.wantSurvivors("lost and attached again", direct)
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
		time.Sleep(time.Second)
		p.attachIn(p.near, name, append(flags, "--ip", e.IPv4.Addr().String(), "--ip6", e.IPv6.Addr().String(), "--mac", e.MAC)...)
		time.Sleep(time.Second)
		p.wantSurvivors("detached and attached again", all)
	}
}

func readSoon(conn net.Conn) error {
	err := conn.SetReadDeadline(time.Now().Add(4 * time.Second))
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	return err
}

// A virtual machine that is a backend migrates away and back, so that the simulated guest can stay in place.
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
		time.Sleep(600 * time.Millisecond) // a delayed ACK would be refused
		p.Heddle(p.Host(3), "attach", "vm1", "--network", "net", "--tap", "tap0")
		time.Sleep(time.Second)
		p.Heddle(p.far, "attach", "vm1", "--network", "net", "--tap", "tap0")
		p.Sh(p.far, "ip -n guest addr flush dev eth0 scope global")
		g.Boot(p.far, vm, "eth0")
		time.Sleep(time.Second)
		p.wantSurvivors(fmt.Sprint("round ", i), all)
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

	const rules = "[[allow]]\nfrom = ['*', 'outside', 'host']\nto = ['*']\nports = ['8080/tcp']\n"
	p.ApplyRestrictions(p.near, "net", "nodes = 'zone=prod'\n"+rules)
	time.Sleep(3 * time.Second)
	p.ApplyRestrictions(p.near, "net", rules)
	time.Sleep(3 * time.Second)
	p.wantSurvivors("after the correction", all)
}

// Docker moves a container's ports when another network takes its default route.
func TestDockerConnectKeepsConnections(t *testing.T) {
	harness.Parallel(t)
	p := startProof(t, 1)
	d := p.StartEngines(p.Workers())
	d.CreateSharedNetwork("main")
	d.CreateSharedNetwork("aaa")
	d.CreateSharedNetwork("zzz")
	d.CreateSharedNetwork("six", "--ipv6")
	d.RunContainer(p.far, "web", "main", "-p", "9090:8080")
	p.Sh(p.far, "ip netns attach web "+d.Docker(p.far, "inspect", "-f", "{{.State.Pid}}", "web"))
	t.Cleanup(func() { _ = p.far.Run(context.Background(), "ip", "netns", "del", "web") })
	s := p.listen(p.far, cluster.Endpoint{Name: "web"})
	connect := func() []idlePair { return p.connect(s, p.Spare()[0], "", netip.AddrPortFrom(p.far.Addr(), 9090)) }
	for _, other := range []string{"zzz", "aaa", "six"} {
		idle := connect()
		d.Docker(p.far, "network", "connect", other, "web")
		time.Sleep(time.Second)
		d.Docker(p.far, "network", "disconnect", other, "web")
		time.Sleep(time.Second)
		p.wantSurvivors("connect and disconnect "+other, idle)
	}
}
