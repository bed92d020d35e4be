package kernel

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/wireguard"
	"github.com/heddle-net/heddle/internal/testenv"
)

// waitFor waits until holds returns true.
func waitFor(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(testenv.Timeout); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out after %v waiting for: %s", testenv.Timeout, what)
		}
	}
}

// A daemon that restarts under traffic adopts the devices, processes and sessions without changing
// them.
func TestEncryptedRestart(t *testing.T) {
	s := startEncrypted(t, newUnderlayHosts(t, 2))
	s.checkTraffic(t, 0, 1)
	n := s.nodes[0]
	flows := []*flow{s.stream(t, 0, 1, time.Millisecond), s.stream(t, 1, 0, time.Millisecond)}
	waitFor(t, "traffic", func() bool { return flows[0].got.Load() > 10 && flows[1].got.Load() > 10 })
	paths := []string{hostPath(n.host), n.dir.Path("heddle-n1"), n.dir.Path(datapathtest.Tunnels.Name), s.endpoints[0].NS.Path}
	var events []func() int
	var before []uint32
	for _, p := range paths {
		events = append(events, countEvents(t, p))
		before = append(before, generation(t, p))
	}
	process, _ := wireguard.Find(n.o.Tunnel(0))
	for range 10 {
		n.stop()
		n.Close()
		h := &host{Kernel: New(Config{Host: hostPath(n.host), Netns: n.dir}), dir: n.dir, lab: n.lab}
		t.Cleanup(h.Close)
		n = startNode(t, h, n.o)
		s.nodes[0] = n
		s.apply(t, 0, s.config(0))
		if st := n.loop.Status(); st.Ops != 0 {
			t.Errorf("the restart applied %d operations, want 0", st.Ops)
		}
	}
	for i, p := range paths {
		if c := events[i](); c != 0 {
			t.Errorf("got %d events in %s, want 0", c, p)
		}
		if g := generation(t, p); g != before[i] {
			t.Errorf("the rules of %s changed", p)
		}
	}
	if again, _ := wireguard.Find(n.o.Tunnel(0)); again.PID != process.PID {
		t.Errorf("got process %s, want %s", again, process)
	}
	for _, f := range flows {
		if lost := f.lost(); lost != 0 {
			t.Errorf("%d of %d packets were lost", lost, f.sent.Load())
		}
	}
}

// generation returns the nftables generation of a namespace, which changes with every transaction.
func generation(t *testing.T, path string) (id uint32) {
	t.Helper()
	changeRules(t, path, func(c *nftables.Conn) {
		gen, err := c.GetGen()
		must(t, err)
		id = gen.ID
	})
	return id
}

// The reconciler leaves a roamed endpoint alone. SetEndpoints changes it, and nothing else.
func TestRoamedPeerKeepsEndpoint(t *testing.T) {
	s := startEncrypted(t, newUnderlayHosts(t, 2))
	s.checkTraffic(t, 0, 1)
	moved := netip.MustParseAddr("10.99.0.102")
	other := hostPath(s.nodes[1].host)
	ip(t, other, "addr", "add", moved.String()+"/24", "dev", "eth0")
	ip(t, other, "addr", "del", vtep(1).String()+"/24", "dev", "eth0")
	ip(t, other, "addr", "replace", moved.String()+"/24", "dev", "eth0") // the first may have gone as a secondary
	f := s.stream(t, 1, 0, time.Millisecond)
	n, c := s.nodes[0], s.config(0)
	at := func() netip.AddrPort {
		k := New(Config{Host: hostPath(n.host), Netns: n.dir})
		defer k.Close()
		st, err := k.Read(t.Context(), &c)
		must(t, err)
		return st.WGPeers[c.WGPeers[0].ID()].Endpoint
	}
	waitFor(t, "the peer at its new address", func() bool { return at().Addr() == moved })
	done := n.loop.Status().Ops
	n.loop.Resync()
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), datapathtest.Tunnels.Owner))
	if st := n.loop.Status(); st.Ops != done || at().Addr() != moved {
		t.Errorf("got %d more operations, peer endpoint %s", st.Ops-done, at())
	}
	f.stop()
	s.checkTraffic(t, 0, 1)

	// The idle device has not roamed. Its greeting shows the peer's new address to the first host.
	second := netip.MustParseAddr("10.99.0.101")
	ip(t, hostPath(n.host), "addr", "add", second.String()+"/24", "dev", "eth0")
	ns, peer, peerConfig := datapathtest.Tunnels.NS(), s.nodes[1], s.config(1)
	must(t, peer.SetEndpoints(ns, peer.o.Tunnel(1), func(p datapath.WGSession) datapath.WGMove {
		return datapath.WGMove{To: netip.AddrPortFrom(second, p.Endpoint.Port()), Greet: true}
	}))
	waitFor(t, "the greeting", func() (arrived bool) {
		must(t, n.SetEndpoints(ns, n.o.Tunnel(1), func(p datapath.WGSession) datapath.WGMove {
			arrived = p.Endpoint.Addr() == moved
			return datapath.WGMove{}
		}))
		return arrived
	})
	if ops := peer.pendingOps(t, &peerConfig); len(ops) > 0 {
		t.Errorf("the greeting has changed the peer: %v", ops)
	}
}

// Packets from a WireGuard peer that has no lease in the network are dropped and counted. WireGuard
// itself drops those with another peer's source address.
func TestWireGuardPeerWithoutLeaseIsDropped(t *testing.T) {
	s := startEncrypted(t, newUnderlayHosts(t, 3)).withFastPath(t)
	c := s.config(0)
	datapathtest.EditTables(&c, func(f *datapath.Allowlist) {
		f.Allowed = slices.DeleteFunc(slices.Clone(f.Allowed), func(a datapath.Allow) bool { return a.Source == tunnelAddr(2) })
	})
	s.apply(t, 0, c)
	e, victim := s.endpoints[0], s.nodes[0]
	to := listenUDP(t, e.NS.Path, netip.AddrPortFrom(e.IPv4(), testPort))
	forger := s.nodes[2].dir.Path(datapathtest.Tunnels.Name)
	send := func(from netip.Addr, vni uint32, text string) {
		socket := listenUDP(t, forger, netip.AddrPortFrom(from, 0))
		defer socket.Close()
		_, err := socket.WriteToUDPAddrPort(vxlanPacket(vni, innerFrame(e, text)), netip.AddrPortFrom(tunnelAddr(0), c.Links[1].VXLAN.Port))
		must(t, err)
	}
	denied := func(want uint64) {
		t.Helper()
		waitFor(t, fmt.Sprintf("%d dropped frames", want), func() bool {
			n, _, err := victim.Denied()
			must(t, err)
			return n == want
		})
	}
	denied(0)
	send(tunnelAddr(2), victim.o.VNI, "without a lease")
	denied(1)
	s.nodes[2].stop()
	ip(t, forger, "addr", "add", tunnelAddr(1).String()+"/128", "dev", s.nodes[2].o.Tunnel(0), "nodad")
	send(tunnelAddr(1), victim.o.VNI, "by another's address")
	ip(t, forger, "addr", "del", tunnelAddr(1).String()+"/128", "dev", s.nodes[2].o.Tunnel(0))
	send(tunnelAddr(2), victim.o.VNI, "after it by the same way")
	denied(2)
	b := make([]byte, 100)
	to.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if n, _, err := to.ReadFromUDPAddrPort(b); err == nil {
		t.Errorf("the endpoint received %q, want nothing", b[:n])
	}
}

// Keys are rotated under traffic in both directions: the routes switch to the other device, the
// idle device gets a new key, and so on.
func TestKeyRotation(t *testing.T) {
	s := startEncrypted(t, newUnderlayHosts(t, 2)).withFastPath(t)
	defer s.expectBypass(t)()
	configs := []datapath.Config{s.config(0), s.config(1)}
	change := func(i int, fn func(c *datapath.Config)) {
		c := configs[i]
		c.Links, c.WGPeers, c.Routes = slices.Clone(c.Links), slices.Clone(c.WGPeers), slices.Clone(c.Routes)
		fn(&c)
		configs[i] = c
		s.apply(t, i, c)
	}
	// sessions returns the sessions of a device.
	sessions := func(i, device int) []hostinfo.Session {
		all, err := s.nodes[i].Host.Sessions(datapathtest.Tunnels.NS())
		must(t, err)
		return slices.DeleteFunc(all, func(x hostinfo.Session) bool { return x.Link != s.nodes[i].o.Tunnel(device) })
	}
	// waitForSession waits until both nodes have a session on a device that began after since.
	waitForSession := func(device int, since time.Time) {
		t.Helper()
		for i := range 2 {
			waitFor(t, "a session", func() bool {
				x := sessions(i, device)
				return len(x) == 1 && x[0].Handshake.After(since) && x[0].Routed == (configs[i].Routes[0].Link == x[0].Link)
			})
		}
	}
	// waitForIdle waits until a device is idle, because packets in flight are lost when its key changes.
	waitForIdle := func(device int) {
		t.Helper()
		for i := range 2 {
			last := ^uint64(0)
			waitFor(t, "the device to be idle", func() bool {
				before := last
				last = sessions(i, device)[0].Received
				return last == before
			})
		}
	}
	// When both sides begin a session at the same time, WireGuard tries again after 5 s.
	s.checkTraffic(t, 0, 1)
	for d := range 2 {
		waitForSession(d, time.Time{})
	}
	flows := []*flow{s.stream(t, 0, 1, time.Millisecond), s.stream(t, 1, 0, time.Millisecond)}
	begin, rounds := time.Now(), 0
	for generation := 1; generation <= 15; generation++ {
		for idle := range 2 {
			for i := range 2 { // in turn, so that for a while they send on different devices
				change(i, func(c *datapath.Config) { c.Routes[0].Link = s.nodes[i].o.Tunnel(1 - idle) })
			}
			waitForIdle(idle)
			for i := range 2 {
				created, key, old := time.Now(), tunnelKey(i, idle, generation), publicKey(tunnelKey(i, idle, generation-1))
				change(i, func(c *datapath.Config) { c.Links[len(c.Links)-2+idle].WireGuard.Key = key })
				change(1-i, func(c *datapath.Config) {
					for j := range c.WGPeers {
						if p := &c.WGPeers[j]; p.Key == old {
							p.Key = publicKey(key)
						}
					}
				})
				waitForSession(idle, created)
			}
			rounds++
		}
	}
	t.Logf("rotated %d keys on each of two nodes in %v", rounds, time.Since(begin).Round(time.Millisecond))
	for i, f := range flows {
		lost := f.lost()
		t.Logf("%d of %d packets lost from %d", lost, f.sent.Load(), i)
		if lost != 0 {
			t.Error("packets were lost")
		}
	}
}

// The error for a port in use names the process. The device comes up once the port is free.
func TestWireGuardPortIsTaken(t *testing.T) {
	hosts := newUnderlayHosts(t, 2)
	c := listenUDP(t, hostPath(hosts[0]), netip.MustParseAddrPort("0.0.0.0:5379"))
	o := datapathtest.Overlay{ID: "n1", VNI: datapathtest.MinVNI + 1, Local: tunnelAddr(0), Members: []netip.Addr{tunnelAddr(1)}}
	n := startNode(t, hosts[0], o)
	gen := n.loop.Set(o.Encrypted())
	err := n.loop.Wait(t.Context(), gen, datapathtest.Tunnels.Owner)
	if datapath.FaultOf(err) != datapath.Taken || !strings.Contains(err.Error(), fmt.Sprintf("(PID %d)", os.Getpid())) {
		t.Errorf("got %v; want an error that names this process", err)
	}
	c.Close()
	waitFor(t, "the device", func() bool { return n.loop.Wait(t.Context(), gen, datapathtest.Tunnels.Owner) == nil })
}

// startUserspace starts two hosts that use wireguard-go even if the kernel has WireGuard.
func startUserspace(t *testing.T) *encryptedLab {
	hosts := newUnderlayHosts(t, 2)
	for _, h := range hosts {
		h.links.UserspaceWireGuard = true
	}
	return startEncrypted(t, hosts)
}

// A process that hangs is replaced.
func TestProcessHangs(t *testing.T) {
	s := startUserspace(t)
	n := s.nodes[0]
	p, found := wireguard.Find(n.o.Tunnel(0))
	if !found {
		t.Fatal("no wireguard-go process is running")
	}
	must(t, unix.Kill(p.PID, unix.SIGSTOP))
	waitFor(t, "a new process", func() bool {
		again, found := wireguard.Find(n.o.Tunnel(0))
		return found && again.PID != p.PID
	})
	s.apply(t, 0, s.config(0))
	s.checkTraffic(t, 0, 1)
	waitUntilReaped(t, p)
}

// A killed process leaves neither a socket nor a zombie, even if no reconcile pass follows.
func TestKilledProcessLeavesNothing(t *testing.T) {
	n := startUserspace(t).nodes[0]
	p, found := wireguard.Find(n.o.Tunnel(0))
	if !found {
		t.Fatal("no wireguard-go process is running")
	}
	n.stop() // or it would start another process, with a new socket
	must(t, p.Kill())
	if _, err := os.Stat("/var/run/wireguard/" + n.o.Tunnel(0) + ".sock"); err == nil {
		t.Error("the killed process's socket was not removed")
	}
	waitUntilReaped(t, p)
}

// waitUntilReaped waits until a process no longer exists, not even as a zombie.
func waitUntilReaped(t *testing.T, p wireguard.Process) {
	t.Helper()
	waitFor(t, p.String()+" to be reaped", func() bool { return unix.Kill(p.PID, 0) == unix.ESRCH })
}

// A process that is slow to respond but still carries packets is not treated as hung.
func TestSlowWireGuardProcessIsNotKilled(t *testing.T) {
	s := startUserspace(t)
	n := s.nodes[0]
	name := n.o.Tunnel(0)
	p, found := wireguard.Find(name)
	if !found {
		t.Fatal("no wireguard-go process is running")
	}
	f, err := netns.Open(n.dir.Path(datapathtest.Tunnels.Name), 0)
	must(t, err)
	defer f.Close()
	tun, err := wireguard.Dial(f, n.wireGuardCommand)
	must(t, err)
	defer tun.Close()
	tun.Idle = 500 * time.Millisecond
	s.checkTraffic(t, 0, 1)
	flow := s.stream(t, 0, 1, time.Millisecond)
	before := flow.got.Load()
	must(t, tun.Do(name, func() error {
		waitFor(t, "a few seconds of traffic", func() bool { return flow.got.Load() > before+3000 })
		return nil
	}))
	if again, found := wireguard.Find(name); !found || again.PID != p.PID {
		t.Errorf("the process changed from %s to %s", p, again)
	}
}

// The WireGuard implementation is found by probing, and the error says how to get one.
func TestEncryption(t *testing.T) {
	needRoot(t)
	if got := encryption(); got != "kernel, <nil>" && got != "wireguard-go, <nil>" {
		t.Errorf("unexpected result of Encryption(): %s", got)
	}
	without := exec.Command("unshare", "--mount", "sh", "-c", `mount -t tmpfs none /dev/net && exec "$0" encryption`, os.Args[0])
	out, err := without.CombinedOutput()
	if got := string(out); err != nil || got != "kernel, <nil>\n" && !strings.Contains(got, "load the module wireguard, or give the host /dev/net/tun") {
		t.Errorf("without /dev/net/tun: %s, %v", got, err)
	}
}

// No userspace process outlives its device, even as a zombie.
func TestWireGuardProcessesExit(t *testing.T) {
	s := startEncrypted(t, newUnderlayHosts(t, 2))
	n := s.nodes[0]
	var all []wireguard.Process
	for i := range 2 {
		if p, found := wireguard.Find(n.o.Tunnel(i)); found {
			all = append(all, p)
		}
	}
	must(t, n.loop.Wait(t.Context(), n.loop.Set(datapath.Config{})))
	for _, p := range all {
		waitUntilReaped(t, p)
	}
	if names, err := netns.Dir(n.dir).List(); err != nil || len(names) > 0 {
		t.Errorf("namespaces remain: %v, %v", names, err)
	}
}
