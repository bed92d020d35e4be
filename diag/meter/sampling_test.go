//go:build linux

package meter

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// sampledKernel is a fakeKernel whose one sampler returns the packets that a test has queued.
type sampledKernel struct {
	fakeKernel

	mu      sync.Mutex
	open    int
	packets []hostinfo.FlowStart
	err     error
}

func (k *sampledKernel) SampleFlows(datapath.NS, string) (hostinfo.Sampler, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.open++
	return k, nil
}

func (k *sampledKernel) Drain() (packets []hostinfo.FlowStart, missed int, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	packets, err = k.packets, k.err
	k.packets, k.err = nil, nil
	return packets, 0, err
}

func (k *sampledKernel) Close() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.open--
	return nil
}

// with calls f under the lock, once all other goroutines are idle.
func (k *sampledKernel) with(f func()) {
	synctest.Wait()
	k.mu.Lock()
	defer k.mu.Unlock()
	f()
}

func flow(proto, from, to string) hostinfo.FlowStart {
	return hostinfo.FlowStart{Proto: proto, From: netip.MustParseAddrPort(from), To: netip.MustParseAddrPort(to)}
}

func TestSamplingRunsOnlyWhileRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := &sampledKernel{}
		m := New(k, web)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = m.Run(ctx) }()
		checkOpen := func(when string, want int) {
			t.Helper()
			k.with(func() {
				if k.open != want {
					t.Errorf("%s: %d samplers are open, want %d", when, k.open, want)
				}
			})
		}
		started := func(port uint16) uint64 {
			reading, _ := m.Read(ctx)
			if i := slices.IndexFunc(reading.Edges, func(e traffic.Edge) bool { return e.Port == port }); i >= 0 {
				return reading.Edges[i].Started
			}
			return 0
		}
		toDB, probe := flow("tcp", "10.0.0.2:40000", "10.0.0.4:5432"), flow("udp", "10.0.0.2:40000", "10.0.0.4:9")

		time.Sleep(time.Hour)
		checkOpen("before a reading", 0)
		started(0)
		checkOpen("after a reading", 1)

		k.with(func() { k.err = context.Canceled })
		time.Sleep(2 * sampleInterval)
		checkOpen("after its link was recreated", 1)

		k.with(func() { k.packets = append(k.packets, toDB) })
		started(0)
		done := m.IgnoreProbes()
		k.with(func() { k.packets = append(k.packets, toDB, probe) })
		done()
		if db, discard := started(5432), started(9); db != 2 || discard != 0 {
			t.Errorf("counted %d connections and %d probes, want 2 and 0", db, discard)
		}

		time.Sleep(samplingTimeout + sampleInterval)
		checkOpen("long after the last reading", 0)
		started(0)
		cancel()
		checkOpen("after the meter has stopped", 0)
	})
}

var webEndpoint = overlay.Endpoint{IPv4: netip.MustParsePrefix("10.0.0.2/24")}

func TestEdgesOfPackets(t *testing.T) {
	now, peer := time.Unix(1000, 0), netip.MustParseAddr("10.0.0.3")
	for _, c := range []struct {
		packet hostinfo.FlowStart
		want   []traffic.Edge
	}{
		{flow("tcp", "10.0.0.2:1000", "10.0.0.3:2049"), []traffic.Edge{{Peer: peer, Proto: "tcp", Port: 2049, Started: 5}}},
		{flow("udp", "10.0.0.3:40000", "10.0.0.2:53"), []traffic.Edge{{Peer: peer, Inbound: true, Proto: "udp", Port: 53, Started: 5}}},
		{flow("udp", "10.0.0.2:53", "10.0.0.3:40000"), nil},     // a reply
		{flow("udp", "10.0.0.2:5353", "224.0.0.251:5353"), nil}, // multicast
		{flow("tcp", "10.0.0.4:40000", "10.0.0.3:80"), nil},     // forwarded
	} {
		table := newEdgeTable(webEndpoint)
		table.addPackets([]hostinfo.FlowStart{c.packet, c.packet}, 3, false, now)
		if got := table.appendTo(nil, "", now); !slices.Equal(got, c.want) {
			t.Errorf("%v: got %+v, want %+v", c.packet, got, c.want)
		}
	}
}

// An edge's bytes never decrease when one of its connections closes.
func TestEdgeBytes(t *testing.T) {
	to := netip.MustParseAddrPort("10.0.0.3:5432")
	conn := func(port uint16, sent uint64) connection {
		local := netip.AddrPortFrom(webEndpoint.IPv4.Addr(), port)
		return connection{Connection: sockdiag.Connection{Local: local, Peer: to, Sent: sent}}
	}
	table := newEdgeTable(webEndpoint)
	if table.setConnections([]connection{conn(1, 1)}, time.Time{}); len(table.edges) > 0 {
		t.Error("a connection without data added an edge, although it may be a probe")
	}

	table = newEdgeTable(webEndpoint)
	for i, step := range []struct {
		open []connection
		sent uint64
	}{
		{[]connection{conn(1, 9000), conn(2, 9000)}, 0}, // they may be days old
		{[]connection{conn(1, 9010), conn(3, 5)}, 15},
		{nil, 15},
	} {
		table.setConnections(step.open, time.Time{})
		if got := table.appendTo(nil, "", time.Time{}); len(got) != 1 || got[0].Sent != step.sent || got[0].Open != len(step.open) {
			t.Errorf("step %d: got %+v, want %d bytes and %d connections", i, got, step.sent, len(step.open))
		}
	}
}

func TestEdgeTableIsBounded(t *testing.T) {
	now := time.Unix(1000, 0)
	table := newEdgeTable(webEndpoint)
	var visitors, scan []hostinfo.FlowStart
	for i := range 5000 {
		client := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
		visitors = append(visitors, flow("tcp", client.String()+":40000", "10.0.0.2:80"))
		scan = append(scan, flow("tcp", "10.0.0.2:40000", netip.AddrPortFrom(netip.MustParseAddr("10.0.0.3"), uint16(i)).String()))
	}

	table.addPackets(visitors, 0, false, now)
	others := table.edges[edgeKey{inbound: true, proto: "tcp", port: 80}]
	if len(table.edges) != maxPublicEdges+1 || others.started != 5000-maxPublicEdges {
		t.Errorf("5000 public clients have %d edges, and %v connections without an address", len(table.edges), others.started)
	}
	table.addPackets(scan, 0, false, now)
	if len(table.edges) != maxEdgesPerEndpoint {
		t.Errorf("after a port scan, there are %d edges, want %d", len(table.edges), maxEdgesPerEndpoint)
	}
	table.expire(now.Add(traffic.EdgeLifetime + time.Second))
	if len(table.edges) != 0 || table.public != 0 {
		t.Errorf("%d edges and %d public addresses remain after they have expired", len(table.edges), table.public)
	}
}
