package kernel

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// encryptedLab is a set of hosts in one encrypted network, with one workload each. Host i has the
// address fd07::(i+1) inside the tunnels.
type encryptedLab struct {
	nodes     []*node
	endpoints []datapathtest.Endpoint // with NS
	fast      []*fastNode             // nil without the fast path
}

func tunnelAddr(i int) netip.Addr { return netip.AddrFrom16([16]byte{0: 0xfd, 1: 7, 15: byte(i + 1)}) }

func tunnelKey(host, device, generation int) datapath.PrivateKey {
	return datapath.PrivateKey{0: 8, 1: byte(host), 2: byte(device), 3: byte(generation), 31: 64}
}

func publicKey(k datapath.PrivateKey) datapath.PublicKey {
	return datapath.PublicKey(wgtypes.Key(k).PublicKey())
}

func startEncrypted(t *testing.T, hosts []*host) *encryptedLab {
	s := newEncrypted(t, hosts)
	for i := range s.nodes {
		s.apply(t, i, s.config(i))
	}
	return s
}

// newEncrypted returns hosts to which no configuration has been applied yet.
func newEncrypted(t *testing.T, hosts []*host) *encryptedLab {
	s := &encryptedLab{}
	for i, h := range hosts {
		e := datapathtest.Endpoint{N: i + 1, NS: h.Workload(t, "w")}
		o := datapathtest.Overlay{ID: "n1", VNI: datapathtest.MinVNI + 1, Local: tunnelAddr(i), Endpoints: []datapathtest.Endpoint{e}}
		for j := range hosts {
			if j != i {
				o.Members = append(o.Members, tunnelAddr(j))
				o.Endpoints = append(o.Endpoints, datapathtest.Endpoint{N: j + 1, VTEP: tunnelAddr(j)})
			}
		}
		s.endpoints = append(s.endpoints, e)
		s.nodes = append(s.nodes, startNode(t, h, o))
	}
	return s
}

// config returns the desired state of host i.
func (s *encryptedLab) config(i int) datapath.Config {
	o := s.nodes[i].o
	c := o.Encrypted()
	if s.fast != nil {
		c.Links = slices.Insert(c.Links, len(c.Links)-2, tunnelUplink(o))
	}
	for j := range c.Links {
		l := &c.Links[j]
		for d := range 2 {
			if l.Name == o.Tunnel(d) {
				l.WireGuard.Key = tunnelKey(i, d, 0)
			}
		}
		if l.Kind != datapath.WireGuard {
			l.MTU, l.Peer.MTU = 1350, min(l.Peer.MTU, 1350)
		}
	}
	for j := range c.WGPeers {
		p := &c.WGPeers[j]
		host, device := int(p.Address.As16()[15])-1, 0
		if p.Link == o.Tunnel(1) {
			device = 1
		}
		p.Key, p.Endpoint = publicKey(tunnelKey(host, device, 0)), netip.AddrPortFrom(vtep(host), p.Endpoint.Port())
	}
	return c
}

func (s *encryptedLab) apply(t *testing.T, i int, c datapath.Config) {
	t.Helper()
	n := s.nodes[i]
	generation := n.loop.Set(c)
	if i < len(s.fast) {
		s.fast[i].fast.Update()
	}
	must(t, n.loop.Wait(t.Context(), generation, "n1", datapathtest.Tunnels.Owner, s.endpoints[i].Owner()))
}

const rekeyTimeout = 5 * time.Second // after which WireGuard repeats a lost handshake

// checkTraffic checks that the first packets between two workloads arrive, in both families.
func (s *encryptedLab) checkTraffic(t *testing.T, i, j int) {
	t.Helper()
	for _, address := range []func(datapathtest.Endpoint) netip.Addr{datapathtest.Endpoint.IPv4, datapathtest.Endpoint.IPv6} {
		at := func(i int) netip.AddrPort { return netip.AddrPortFrom(address(s.endpoints[i]), testPort) }
		from, to := listenUDP(t, s.endpoints[i].NS.Path, at(i)), listenUDP(t, s.endpoints[j].NS.Path, at(j))
		if !exchangeWithin(t, from, to, at(j), rekeyTimeout-time.Second) {
			t.Errorf("no traffic from %s to %s", at(i), at(j))
		}
		from.Close()
		to.Close()
	}
}

func TestEncryptedTrafficPasses(t *testing.T) {
	s := startEncrypted(t, newUnderlayHosts(t, 3))
	for i := range s.nodes {
		for j := range s.nodes {
			if i != j {
				t.Run(fmt.Sprintf("%d to %d", i, j), func(t *testing.T) { s.checkTraffic(t, i, j) })
			}
		}
	}
}

// A changed sysctl in the tunnel namespace is restored without affecting its VTEP allowlist.
func TestSysctlRepairKeepsAllowlist(t *testing.T) {
	s := startEncrypted(t, newUnderlayHosts(t, 2))
	n, c, setting := s.nodes[0], s.config(0), sysctl.Setting("net/ipv4/ip_forward=0")
	wg := n.dir.Path(datapathtest.Tunnels.Name)
	mustInNetns(t, wg, func() error { return sysctl.Write([]sysctl.Setting{"net/ipv4/ip_forward=1"}) })
	waitFor(t, "the sysctl to be restored", func() (back bool) {
		mustInNetns(t, wg, func() error { back = setting.IsSetOrAbsent(); return nil })
		return back
	})
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c)))
	if wrong := n.pendingOps(t, &c); len(wrong) > 0 {
		t.Errorf("operations remain: %v", wrong)
	}
}

const canary = "heddle canary in clear text"

// flow is a stream of packets.
type flow struct {
	sent, got atomic.Int64
	stop      func()
}

// lost stops the flow and returns the number of packets that did not arrive.
func (f *flow) lost() int64 {
	f.stop()
	for end := time.Now().Add(5 * time.Second); f.got.Load() < f.sent.Load() && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	return f.sent.Load() - f.got.Load()
}

// stream sends packets from one workload to another, both families, until it is stopped or the
// test ends.
func (s *encryptedLab) stream(t *testing.T, i, j int, every time.Duration) *flow {
	f := &flow{}
	var senders, receivers sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	f.stop = func() { cancel(); senders.Wait() }
	t.Cleanup(func() { f.stop(); receivers.Wait() })
	for _, address := range []func(datapathtest.Endpoint) netip.Addr{datapathtest.Endpoint.IPv4, datapathtest.Endpoint.IPv6} {
		from := listenUDP(t, s.endpoints[i].NS.Path, netip.AddrPortFrom(address(s.endpoints[i]), 0))
		to := listenUDP(t, s.endpoints[j].NS.Path, netip.AddrPortFrom(address(s.endpoints[j]), streamPort))
		to.SetReadDeadline(time.Time{})
		raw, err := to.SyscallConn()
		must(t, err)
		must(t, raw.Control(func(fd uintptr) { // a slow reader must not lose packets
			_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 16<<20)
		}))
		t.Cleanup(func() { to.Close() })
		senders.Go(func() {
			tick := time.NewTicker(every)
			defer tick.Stop()
			for ctx.Err() == nil {
				f.sent.Add(1)
				_, _ = from.WriteToUDPAddrPort([]byte(canary), netip.AddrPortFrom(address(s.endpoints[j]), streamPort))
				<-tick.C
			}
		})
		receivers.Go(func() {
			b := make([]byte, 2000)
			for {
				if _, err := to.Read(b); err != nil {
					return
				}
				f.got.Add(1)
			}
		})
	}
	return f
}

const streamPort = 7001

// clearText returns the frames that contain the canary, or that are neither WireGuard nor address
// resolution.
func clearText(frames [][]byte) (out [][]byte) {
	for _, f := range frames {
		switch {
		case bytes.Contains(f, []byte(canary)):
		case f[12] == 8 && f[13] == 6, f[12] == 0x86 && f[13] == 0xdd && f[20] == unix.IPPROTO_ICMPV6, f[12] == 0x86 && f[13] == 0xdd && f[20] == unix.IPPROTO_HOPOPTS:
			continue
		case f[12] == 8 && f[13] == 0 && isWireGuard(f[14:]):
			continue
		}
		out = append(out, f)
	}
	return out
}

// isWireGuard reports whether an IPv4 packet is WireGuard's, or the ICMP error for one that found no device.
func isWireGuard(p []byte) bool {
	const headers, unreachable = 28, 3
	if len(p) < headers+32 {
		return false
	}
	port, payload := binary.BigEndian.Uint16(p[22:]), p[headers:]
	if p[9] == unix.IPPROTO_ICMP {
		return p[20] == unreachable && isWireGuard(payload)
	}
	kind := binary.LittleEndian.Uint32(payload)
	return p[9] == unix.IPPROTO_UDP && (port == 5379 || port == 5380 || port == wrongTunnelPort) && kind >= 1 && kind <= 4
}

// wrongTunnelPort is where a test moves a device. Until the repair, its peer follows it there.
const wrongTunnelPort = 7777

// Whatever is deleted under traffic, nothing is sent in clear text, and traffic recovers.
func TestNoCleartextDuringRepair(t *testing.T) {
	s := startEncrypted(t, newUnderlayHosts(t, 2)).withFastPath(t)
	n, other := s.nodes[0], s.nodes[1]
	taps := []func() [][]byte{capture(t, hostPath(n.host), "eth0"), capture(t, hostPath(other.host), "eth0")}
	c := s.config(0)
	got := &s.stream(t, 0, 1, 5*time.Millisecond).got
	waitForTraffic := func(what string) time.Duration {
		t.Helper()
		begin, before := time.Now(), got.Load()
		for got.Load() < before+10 {
			if time.Since(begin) > 10*time.Second {
				t.Fatalf("%s: no traffic; remaining operations: %v", what, n.pendingOps(t, &c))
			}
			time.Sleep(time.Millisecond)
		}
		return time.Since(begin)
	}
	s.disableEncryption(t)
	waitForTraffic("not encrypted")
	if len(clearText(taps[0]())) < 10 || len(clearText(taps[1]())) < 10 {
		t.Fatal("the canary was not captured without encryption, so the test is ineffective")
	}
	s.apply(t, 0, c)
	s.apply(t, 1, s.config(1))
	if took := waitForTraffic("encrypted"); took > rekeyTimeout/2 {
		t.Errorf("the session took %v: the side that was configured later did not start a handshake", took)
	}
	for _, tap := range taps {
		tap()
	}

	wg, net := n.dir.Path(datapathtest.Tunnels.Name), n.dir.Path("heddle-n1")
	dev, peer := n.o.Tunnel(0), c.WGPeers[0].Key
	do := func(path string, args ...string) func() { return func() { ip(t, path, args...) } }
	wgSet := func(c wgtypes.Config) func() { return func() { configure(t, wg, dev, c) } }
	key := wgtypes.Key(tunnelKey(77, 0, 0))
	for _, d := range []struct {
		name   string
		damage func()
	}{
		{"device", do(wg, "link", "del", dev)},
		{"second device", do(wg, "link", "del", n.o.Tunnel(1))},
		{"device down", do(wg, "link", "set", dev, "down")},
		{"device address", do(wg, "addr", "del", tunnelAddr(0).String()+"/128", "dev", dev)},
		{"route", do(wg, "route", "del", tunnelAddr(1).String())},
		{"MTU", do(wg, "link", "set", dev, "mtu", "1300")},
		{"VXLAN device", do(net, "link", "del", "vx0")},
		{"uplink", do(net, "link", "del", datapath.TunnelUplink)},
		{"process", func() { kill(t, dev) }},
		{"namespace name", func() { must(t, n.dir.Remove(datapathtest.Tunnels.Name)) }},
		{"network namespace name", func() { must(t, n.dir.Remove("heddle-n1")) }},
		{"peer", wgSet(wgtypes.Config{Peers: []wgtypes.PeerConfig{{PublicKey: wgtypes.Key(peer), Remove: true}}})},
		{"all peers", wgSet(wgtypes.Config{ReplacePeers: true})},
		{"allowed IPs", wgSet(wgtypes.Config{Peers: []wgtypes.PeerConfig{{PublicKey: wgtypes.Key(peer), ReplaceAllowedIPs: true}}})},
		{"preshared key", wgSet(wgtypes.Config{Peers: []wgtypes.PeerConfig{{PublicKey: wgtypes.Key(peer), PresharedKey: &key}}})},
		{"private key", wgSet(wgtypes.Config{PrivateKey: &key})},
		{"port", func() { port := wrongTunnelPort; configure(t, wg, dev, wgtypes.Config{ListenPort: &port}) }},
		{"foreign accept rules", func() {
			for _, path := range []string{hostPath(n.host), wg, net} {
				acceptAll(t, path)
			}
		}},
		{"foreign accept rules and no device", func() { ip(t, wg, "link", "del", dev) }},
		{"no rules", func() { run(t, wg, "nft", "flush", "ruleset"); ip(t, wg, "link", "del", dev) }},
	} {
		t.Run(d.name, func(t *testing.T) {
			d.damage()
			begin := time.Now()
			n.waitForSync(t, "the repair", &c)
			repaired := time.Since(begin)
			t.Logf("repaired in %v, traffic after %v more", repaired, waitForTraffic(d.name))
			for _, tap := range taps {
				frames := tap()
				if bad := clearText(frames); len(bad) > 0 {
					t.Errorf("%d of %d frames are in clear text; first: % x", len(bad), len(frames), bad[0])
				}
			}
		})
	}
}

// disableEncryption disables encryption.
func (s *encryptedLab) disableEncryption(t *testing.T) {
	for i, n := range s.nodes {
		o := n.o
		o.Local, o.Members, o.Endpoints = vtep(i), nil, slices.Clone(o.Endpoints)
		for j := range o.Endpoints {
			if e := &o.Endpoints[j]; e.VTEP.IsValid() {
				e.VTEP = vtep(e.N - 1)
				o.Members = append(o.Members, e.VTEP)
			}
		}
		s.apply(t, i, o.Config())
	}
}

func configure(t *testing.T, path, device string, c wgtypes.Config) {
	t.Helper()
	f, err := netns.Open(path, 0)
	must(t, err)
	defer f.Close()
	tun, err := wireguard.Dial(f, nil)
	must(t, err)
	defer tun.Close()
	must(t, tun.Configure(device, c))
}

// kill kills the userspace process of a device, if it has one.
func kill(t *testing.T, device string) {
	if p, found := wireguard.Find(device); found {
		must(t, unix.Kill(p.PID, unix.SIGKILL))
	}
}

// acceptAll adds an administrator's firewall that accepts everything, before and after heddle's
// chains.
func acceptAll(t *testing.T, path string) {
	for name, priority := range map[string]nftables.ChainPriority{"before": -500, "after": 500} {
		changeRules(t, path, func(c *nftables.Conn) {
			table := c.AddTable(&nftables.Table{Name: name, Family: nftables.TableFamilyINet})
			for hook, where := range map[string]*nftables.ChainHook{"in": nftables.ChainHookInput, "out": nftables.ChainHookOutput, "forward": nftables.ChainHookForward} {
				chain := c.AddChain(&nftables.Chain{Name: hook, Table: table, Type: nftables.ChainTypeFilter, Hooknum: where, Priority: &priority})
				c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{&expr.Verdict{Kind: expr.VerdictAccept}}})
			}
		})
	}
}
