//go:build linux

package services

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// proofEnv has the network "net" under a policy, with the workload "client" on near.
type proofEnv struct {
	harness.Env
	near, far *lab.Host
}

// idleServer accepts connections on port 8080 of a workload, and leaves them to the test.
type idleServer struct {
	listener *net.TCPListener
	addrs    []netip.AddrPort
}

// idlePair is both ends of a connection without keepalives.
type idlePair struct {
	way            string
	client, server net.Conn
}

func startProof(t *testing.T, workers int) proofEnv {
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: workers, Spare: 1, Lab: lab.Config{IPv6: true}})
	p := proofEnv{Env: env, near: env.Host(1), far: env.Host(2)}
	env.Heddle(p.near, "network", "create", "net", "--ipv6")
	env.Attach(p.near, "client", "net")
	env.ApplyPolicy("net", "[[allow]]\nfrom = ['*', 'outside', 'host']\nto = ['*']\nports = ['8080/tcp']\n", p.near)
	return p
}

// attachIn attaches a workload in a namespace that outlives its endpoint, as a container's does.
func (p proofEnv) attachIn(h *lab.Host, name string, flags ...string) cluster.Endpoint {
	p.Sh(h, fmt.Sprintf("test -e /run/netns/%[1]s || ip netns add %[1]s; ip -n %[1]s link set lo up", name))
	p.T.Cleanup(func() { _ = h.Run(context.Background(), "ip", "netns", "del", name) })
	return p.Attach(h, name, "net", append([]string{"--netns", "/run/netns/" + name}, flags...)...)
}

func (p proofEnv) listen(h *lab.Host, e cluster.Endpoint) (s idleServer) {
	p.Must(lab.InNetNS(harness.NetnsPath(h, e.Name), func() error {
		l, err := (&net.ListenConfig{KeepAlive: -1}).Listen(p.T.Context(), "tcp", ":8080")
		s.listener, _ = l.(*net.TCPListener)
		return err
	}))
	p.T.Cleanup(func() { s.listener.Close() })
	s.addrs = []netip.AddrPort{netip.AddrPortFrom(e.IPv4.Addr(), 8080), netip.AddrPortFrom(e.IPv6.Addr(), 8080)}
	return s
}

func (p proofEnv) connect(s idleServer, h *lab.Host, workload string, addrs ...netip.AddrPort) (all []idlePair) {
	p.T.Helper()
	for _, to := range addrs {
		c := idlePair{way: fmt.Sprintf("%s/%s to %s", h.Name(), workload, to)}
		p.WaitFor(harness.SlowTimeout, c.way, func(context.Context) error {
			return lab.InNetNS(harness.NetnsPath(h, workload), func() (err error) {
				c.client, err = (&net.Dialer{KeepAlive: -1, Timeout: time.Second}).Dial("tcp", to.String())
				return err
			})
		})

		var err error
		p.Must(s.listener.SetDeadline(time.Now().Add(harness.SlowTimeout)))
		c.server, err = s.listener.Accept()
		p.Must(err)
		p.T.Cleanup(func() { c.client.Close(); c.server.Close() })
		all = append(all, c)
	}
	for range 20 { // those to a published port then take shortcuts
		p.wantOpen("at first", all)
	}
	return all
}

// connectFromOutside uses a port of each host.
func (p proofEnv) connectFromOutside(s idleServer, port uint16, hosts ...*lab.Host) (all []idlePair) {
	p.T.Helper()
	for _, h := range hosts {
		all = append(all, p.connect(s, p.Spare()[0], "", netip.AddrPortFrom(h.Addr(), port), netip.AddrPortFrom(h.Addr6(), port))...)
	}
	return all
}

func readByte(conn net.Conn) error {
	if err := conn.SetReadDeadline(time.Now().Add(harness.SlowTimeout)); err != nil {
		return err
	}
	_, err := conn.Read(make([]byte, 1))
	return err
}

func (p proofEnv) wantOpen(when string, all []idlePair) {
	p.T.Helper()
	for _, c := range all {
		for _, ends := range [][2]net.Conn{{c.client, c.server}, {c.server, c.client}} {
			_, err := ends[0].Write([]byte{1})
			if err = errors.Join(err, readByte(ends[1])); err != nil {
				p.T.Fatalf("%s: %s is broken: %v", when, c.way, err)
			}
		}
	}
}

type end func(idlePair) net.Conn

func clientEnd(c idlePair) net.Conn { return c.client }
func serverEnd(c idlePair) net.Conn { return c.server }

// wantReset checks that a read fails at each of the ends, and that none takes that for a complete stream.
func (p proofEnv) wantReset(when string, all []idlePair, ends ...end) {
	p.T.Helper()
	begin, results := time.Now(), make(chan error)
	for _, c := range all {
		for _, of := range ends {
			go func() {
				err := readByte(of(c))
				if err == nil || err == io.EOF || errors.Is(err, os.ErrDeadlineExceeded) {
					results <- fmt.Errorf("%s, at %s: got %v", c.way, of(c).LocalAddr(), err)
				} else {
					results <- nil
				}
			}()
		}
	}

	var failures error
	for range len(all) * len(ends) {
		failures = errors.Join(failures, <-results)
	}
	if failures != nil {
		p.T.Fatalf("%s: no reset:\n%v", when, failures)
	}
	p.T.Logf("%s: reset in %s", when, time.Since(begin).Round(time.Millisecond))
}

func (p proofEnv) closeEnds(all []idlePair, of end) {
	for _, c := range all {
		p.Must(of(c).Close())
	}
}

func atPort80(vips []netip.Addr) (all []netip.AddrPort) {
	for _, vip := range vips {
		all = append(all, netip.AddrPortFrom(vip, 80))
	}
	return all
}

// Both ends of a connection are reset when its translation goes. The third node has no workload.
func TestRemovedTranslationsResetBothEnds(t *testing.T) {
	harness.Parallel(t)
	p := startProof(t, 2)
	nodes := []*lab.Host{p.near, p.far, p.Host(3)}
	p.Attach(p.near, "rules", "net", "--label", "heddle.socket-balancing=false")
	vips := atPort80(p.CreateVIPService(p.near, "net", "--publish", "8080:8080", "--publish", "8081:8080"))
	e := p.attachIn(p.far, "db", "--service", "shop", "--publish", "9090:8080")
	s := p.listen(p.far, e)
	p.Sh(p.near, "ip netns add guest")
	t.Cleanup(func() { _ = p.near.Run(context.Background(), "ip", "netns", "del", "guest") })
	harness.VMEnv{Env: p.Env}.Boot(p.near, p.Attach(p.near, "vm", "net", "--tap", "tap0"), "eth0")
	toVIPs := func() (all []idlePair) {
		for _, client := range []string{"client", "rules", "guest"} {
			all = append(all, p.connect(s, p.near, client, vips...)...)
		}
		return all
	}

	direct := slices.Concat(p.connect(s, p.near, "client", s.addrs...), p.connectFromOutside(s, 9090, p.far))
	balanced := slices.Concat(toVIPs(), p.connectFromOutside(s, 8080, nodes...))
	unpublished := p.connectFromOutside(s, 8081, nodes...)
	p.Heddle(p.near, "service", "update", "shop", "--publish-rm", "8081")
	p.wantReset("--publish-rm", unpublished, clientEnd, serverEnd)
	p.wantOpen("after --publish-rm", slices.Concat(direct, balanced))

	p.Heddle(p.near, "service", "rm", "shop")
	p.wantReset("service rm", balanced, clientEnd, serverEnd)
	p.wantOpen("after service rm", direct)

	p.CreateVIPService(p.near, "net", "--publish", "8080:8080", "--hide-client")
	hidden := p.connectFromOutside(s, 8080, nodes...)
	p.Heddle(p.near, "service", "rm", "shop")
	p.wantReset("service rm, with hidden clients", hidden, clientEnd, serverEnd)

	vips = atPort80(p.CreateVIPService(p.near, "net", "--publish", "8080:8080"))
	direct, ownPort := direct[:2], direct[2:]
	balanced = slices.Concat(toVIPs(), p.connectFromOutside(s, 8080, nodes...), ownPort)
	p.Heddle(p.far, "detach", "db", "--grace", "0")
	p.wantReset("detach", balanced, clientEnd, serverEnd)
	p.attachIn(p.far, "db", "--ip", e.IPv4.Addr().String(), "--ip6", e.IPv6.Addr().String(), "--mac", e.MAC)
	p.wantOpen("after a detach and an attach", direct)

	// A daemon without saved records delays its first plan for a silent peer, so the manager is ready long before.
	forwarder := p.Host(3)
	missed := p.connectFromOutside(p.listen(p.far, p.attachIn(p.far, "web", "--service", "shop")), 8080, forwarder)
	p.StopDaemons(p.far, forwarder)
	for _, h := range []*lab.Host{p.far, forwarder} {
		p.Must(os.Remove(h.Path(harness.StateDir + "/peers.jsonl")))
	}
	p.Heddle(p.near, "service", "rm", "shop")
	p.Must(p.Cut(forwarder))
	p.StartDaemons(p.far)
	p.wantReset("service rm while the backend's daemon was down", missed, serverEnd)
	p.Must(errors.Join(p.far.PauseDaemon(), p.Lab.Join(forwarder)))
	p.StartDaemons(forwarder)
	p.wantReset("service rm while the forwarding daemon was down", missed, clientEnd)
	p.Must(p.far.ContinueDaemon())
}

// A workload's peers are reset once its sockets are gone, on its own node too.
func TestStoppedWorkloadsResetTheirPeers(t *testing.T) {
	harness.Parallel(t)
	p := startProof(t, 1)
	p.Attach(p.far, "neighbor", "net")
	start := func(name string, flags ...string) (cluster.Endpoint, idleServer, []idlePair) {
		e := p.attachIn(p.far, name, flags...)
		s := p.listen(p.far, e)
		return e, s, slices.Concat(p.connect(s, p.near, "client", s.addrs...), p.connect(s, p.far, "neighbor", s.addrs...))
	}

	p.CreateVIPService(p.near, "net", "--publish", "8080:8080")
	_, s, lost := start("lossy", "--service", "shop", "--publish", "9090:8080")
	lost = slices.Concat(lost, p.connectFromOutside(s, 8080, p.near, p.far), p.connectFromOutside(s, 9090, p.far))
	closed := slices.Concat(p.connect(s, p.near, "client", s.addrs...), p.connectFromOutside(s, 8080, p.near))
	p.closeEnds(closed, serverEnd)
	p.AwaitShell(p.far, fmt.Sprintf("test $(ip netns exec lossy ss -Htn state fin-wait-2 | wc -l) = %d", len(closed)))
	p.Sh(p.far, "ip netns exec lossy nft 'table inet loss { chain out { type filter hook output priority 0; tcp flags fin drop; }; }'")
	p.closeEnds(lost, serverEnd)
	p.Heddle(p.far, "detach", "lossy", "--grace", "0")
	p.wantReset("a lost FIN", lost, clientEnd)
	for _, c := range closed {
		if _, err := c.client.Write([]byte{1}); err != nil || readByte(c.client) != io.EOF {
			t.Errorf("%s had its FIN, but was reset: %v", c.way, err)
		}
	}

	_, _, detached := start("detached")
	p.Heddle(p.far, "detach", "detached")
	p.closeEnds(detached, serverEnd)
	p.wantReset("a stop after a detach", detached, clientEnd)

	e, _, replaced := start("replaced")
	p.Heddle(p.far, "detach", "replaced")
	p.Attach(p.far, "successor", "net", "--ip", e.IPv4.Addr().String(), "--ip6", e.IPv6.Addr().String())
	p.wantReset("a reused address", replaced, clientEnd)

	_, _, missed := start("missed")
	p.StopDaemons(p.near)
	p.Heddle(p.far, "detach", "missed")
	p.closeEnds(missed, serverEnd)
	p.wantReset("a stop on the same node", missed[2:], clientEnd)
	p.StartDaemons(p.near)
	p.wantReset("a stop while the daemon was down", missed[:2], clientEnd)
}

// Servers and clients without a service learn of a dead host: from its boot, its removal or the network's timer.
func TestDeadHostsResetTheirPeers(t *testing.T) {
	harness.Parallel(t)
	p := startProof(t, 1)
	own := p.listen(p.near, p.Endpoint(p.near, "client"))
	connect := func(e cluster.Endpoint) (outbound, inbound []idlePair) {
		s := p.listen(p.far, e)
		return p.connect(s, p.near, "client", s.addrs...), p.connect(own, p.far, e.Name, own.addrs...)
	}
	wantReset := func(when string, outbound, inbound []idlePair) {
		t.Helper()
		p.wantReset(when+", clients", outbound, clientEnd)
		p.wantReset(when+", servers", inbound, serverEnd)
	}

	// A boot ends the endpoint of a container, but not one in a namespace that heddle has created.
	outbound, inbound := connect(p.attachIn(p.far, "container"))
	unitOutbound, unitInbound := connect(p.Attach(p.far, "unit", "net"))
	before := p.Before[p.far]
	powerOn, err := p.PowerOff(p.far)
	p.Must(err)
	p.far, err = powerOn(t.Context())
	p.Must(err)
	p.Before[p.far] = before
	p.MarkModified(p.far)
	p.StartDaemons(p.far)
	wantReset("a boot", slices.Concat(outbound, unitOutbound), slices.Concat(inbound, unitInbound))

	outbound, inbound = connect(p.Attach(p.far, "silent", "net"))
	p.HeddleFails(p.near, 1, []string{"between 5s and 24h"}, "network", "update", "net", "--label-add", "heddle.close-after=1s")
	p.Heddle(p.near, "network", "update", "net", "--label-add", "heddle.close-after=5s")
	p.Must(p.Cut(p.far))
	wantReset("heddle.close-after", outbound, inbound)
	p.Must(p.Lab.Join(p.far))

	p.Heddle(p.near, "network", "update", "net", "--label-add", "heddle.close-after=0")
	outbound, inbound = connect(p.Attach(p.far, "removed", "net"))
	p.RunFinalChecks() // later, the removed node is tearing down its workloads
	p.Must(p.Cut(p.far))
	p.Heddle(p.near, "node", "rm", "--force", p.far.Name())
	wantReset("node rm", outbound, inbound)
	p.Must(p.Lab.Join(p.far))
}
