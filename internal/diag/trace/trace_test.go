//go:build linux

package trace

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// reading is one end of a way on which all is well, and nothing was seen yet.
func reading(here, other string) Reading {
	r := Reading{
		Node: "n-" + here, Peer: "n-" + other, Network: "blue", Subnets: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")},
		Here:  Workload{Name: here, Addr: netip.MustParseAddr("10.0.0.2"), Link: "eth0", State: "up", Enter: "in " + here + " "},
		Other: Workload{Name: other, Addr: netip.MustParseAddr("10.0.0.9")},
		Way:   hostinfo.Way{Link: "eth0"}, Out: hostinfo.Way{Link: "ens1"},
		VTEP: netip.MustParseAddr("192.0.2.9"), VNI: 7, MTU: 1500, Passed: []int{576, 1500},
		Seen: make(hostinfo.Sightings, 4),
	}
	for i := range r.Seen {
		r.Seen[i] = make([]hostinfo.Sighting, 2)
	}
	return r
}

// travel has a probe pass so many places: four where it begins, and four where it ends.
func travel(from, to Reading, places int) {
	for i := range min(places, 4) {
		from.Seen[i][0].Probe = true
	}
	for i := 4; i < places; i++ {
		to.Seen[7-i][1].Probe = true
	}
}

// tell is what the node of an end says.
func tell(r Reading, reached, replies bool) reply {
	r.Answer = hostinfo.ErrNoAnswer.Error()
	if reached {
		r.Answer = answered
	}
	return reply{node: r.Node, EndReply: tracing.EndReply{Out: r.out(), In: r.in(), Answer: r.Answer, Replied: replies}}
}

// Each place at which a way breaks off is named, with what mends it.
func TestTheFirstFault(t *testing.T) {
	firewall := func(out bool) []doctor.RefusingChain {
		return []doctor.RefusingChain{{Chain: "inet own chain", Out: out}}
	}
	for name, tt := range map[string]struct {
		places     int // that the probe passes
		change     func(near, far *Reading)
		want, mend string // STAGE on NODE
	}{
		"all is well":             {8, func(_, _ *Reading) {}, "", ""},
		"a firewall at the start": {0, func(n, _ *Reading) { n.Firewall = firewall(true) }, "own firewall on n-a", "in a nft insert rule"},
		"no route":                {0, func(n, _ *Reading) { n.Way = hostinfo.Way{Sink: "blackhole", SinkRoute: "blackhole 10.0.0.0/8"} }, "route on n-a", "in a ip route del blackhole 10.0.0.0/8"},
		"a routing rule":          {0, func(n, _ *Reading) { n.Way = hostinfo.Way{Sink: "prohibit"} }, "route on n-a", "in a ip rule show"},
		"no neighbour":            {0, func(n, _ *Reading) { n.Differs.Neighbor = "missing" }, "neighbour on n-a", "heddle doctor   # on n-a"},
		"an interface is down":    {0, func(n, _ *Reading) { n.Here.State, n.Way = "down", hostinfo.Way{} }, "interface on n-a", "in a ip link set eth0 up"},
		"a forged address":        {2, func(n, _ *Reading) { n.Guarded = 3 }, "source guard on n-a", "heddle doctor   # on n-a"},
		"no bridge":               {2, func(n, _ *Reading) { n.Differs.Bridge = "missing" }, "bridge on n-a", ""},
		"no forwarding entry":     {2, func(n, _ *Reading) { n.Differs.Entry = "missing" }, "forwarding entry on n-a", ""},
		"a route of the host":     {3, func(n, _ *Reading) { n.Out = hostinfo.Way{Sink: "unreachable", SinkRoute: "unreachable 192.0.2.9/32"} }, "underlay on n-a", "ip route del unreachable 192.0.2.9"},
		"between the hosts":       {4, func(_, _ *Reading) {}, "underlay on n-a", ""},
		"a firewall of the host":  {5, func(_, f *Reading) { f.Obstacles = []string{"a chain drops it; type `nft x`"} }, "host's firewall on n-b", "nft x"},
		"the allow-set":           {5, func(_, f *Reading) { f.Differs.Allow = "missing" }, "allow-set on n-b", ""},
		"the last port":           {6, func(_, f *Reading) { f.Differs.Port = "down" }, "bridge on n-b", ""},
		"a firewall at the end":   {8, func(_, f *Reading) { f.Firewall = firewall(false) }, "own firewall on n-b", "in b nft insert rule"},
		"one for answers":         {8, func(_, f *Reading) { f.Firewall = firewall(true) }, "own firewall on n-b", ""},
		"large packets vanish":    {8, func(n, _ *Reading) { n.Passed = []int{576, 1400} }, "underlay on n-a", "ip link set ens1 mtu 1400"},
	} {
		near, far := reading("a", "b"), reading("b", "a")
		tt.change(&near, &far)
		travel(near, far, tt.places)
		reached := tt.places == 8 && len(far.Firewall) == 0
		w := join(tell(near, reached, false), tell(far, false, reached), false)
		got, mend := "", ""
		if w.Fault != nil {
			got, mend = w.Fault.Name+" on "+w.Fault.Node, w.Fault.Mend
		}
		if got != tt.want || !strings.Contains(mend, tt.mend) {
			t.Errorf("%s: %q, %q, want %q, %q in %+v", name, got, mend, tt.want, tt.mend, w.Stages)
		}
	}
}

// What a probe has shown counts more than what was read: a rule that seems to drop it does not. One that
// is refused has met a closed port, or a firewall that says so.
func TestAProbeThatIsAnsweredCounts(t *testing.T) {
	for name, tt := range map[string]struct {
		answer string
		change func(far *Reading)
		want   string
	}{
		"answered":                    {answered, func(f *Reading) { f.Obstacles = []string{"a chain drops it"} }, ""},
		"answered by another program": {answered, func(f *Reading) { f.Port.Port = 80 }, ""},
		"refused":                     {refused, func(f *Reading) { f.Port.Port = 80 }, "listener"},
		"refused by a firewall": {refused, func(f *Reading) {
			f.Port.Port, f.Listens, f.Firewall = 80, true, []doctor.RefusingChain{{Chain: "inet own chain"}}
		}, "own firewall"},
	} {
		near, far := reading("a", "b"), reading("b", "a")
		tt.change(&far)
		a := tell(near, true, false)
		a.Answer = tt.answer
		got := ""
		if f := join(a, tell(far, true, true), false).Fault; f != nil {
			got = f.Name
		}
		if got != tt.want {
			t.Errorf("%s: %q, want %q", name, got, tt.want)
		}
	}
}

// What comes back is not held against the way there.
func TestAnAnswerIsLost(t *testing.T) {
	near, far := reading("a", "b"), reading("b", "a")
	travel(near, far, 8)
	travel(far, near, 4)
	a, b := tell(near, false, false), tell(far, false, true)
	there, back := joinBoth(a, b)
	if there.Fault != nil || !strings.Contains(there.Answer, "way back") {
		t.Errorf("there: %+v", there)
	}
	if f := back.Fault; f == nil || f.Name != "underlay" || f.Node != "n-b" {
		t.Errorf("back: %+v", back)
	}
	// TCP alone is lost.
	near, far = reading("a", "b"), reading("b", "a")
	travel(near, far, 5)
	there, _ = joinBoth(tell(near, false, false), tell(far, true, false))
	if f := there.Fault; f == nil || !strings.Contains(f.Found, "checksums") || f.Mend == "" {
		t.Errorf("there: %+v", there)
	}
	// A datagram is not understood.
	if there, _ = joinBoth(tell(near, false, false), tell(far, true, true)); there.Fault != nil || !strings.Contains(there.Answer, "nobody answers") {
		t.Errorf("there: %+v", there)
	}
	// b is asked, and finds nobody to answer to.
	near, far = reading("a", "b"), reading("b", "a")
	travel(near, far, 8)
	far.Differs.Entry = "missing"
	there, back = joinBoth(tell(near, false, false), tell(far, false, false))
	if f := back.Fault; there.Fault != nil || f == nil || f.Name != "forwarding entry" {
		t.Errorf("there: %+v, back: %+v", there, back)
	}
}

// silent is a node that never answers, and can't be told to stop.
type silent struct{ rpc.Readable }

func (silent) TraceEnd(context.Context, tracing.EndRequest) (r tracing.EndReply, _ error) {
	time.Sleep(time.Hour)
	return r, errors.New("too late")
}

// whole is a node at which all is well.
type whole struct{ rpc.Readable }

func (whole) TraceEnd(context.Context, tracing.EndRequest) (tracing.EndReply, error) {
	r := reading("a", "b")
	travel(r, r, 4)
	return tell(r, false, false).EndReply, nil
}

func endpoint(name, node, network, ip string) overlay.Endpoint {
	return overlay.Endpoint{
		ID: overlay.EndpointID(name + network), Name: name, Node: overlay.NodeID(node), NodeName: node,
		NetworkID: overlay.NetworkID(network), NetworkName: network, IPv4: netip.MustParsePrefix(ip + "/24"),
	}
}

func TestAHungNodeIsNamed(t *testing.T) {
	known := overlay.Copy{Endpoints: []overlay.Endpoint{endpoint("a", "n-a", "blue", "10.0.0.2"), endpoint("b", "n-b", "blue", "10.0.0.9")}}
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		tr := Tracer{Self: "n-a", Here: whole{}, Node: func(overlay.NodeID) rpc.Readable { return silent{} }}
		got, err := tr.Trace(t.Context(), known, tracing.Request{From: "a", To: "b"})
		if f := got.There.Fault; err != nil || f == nil || f.Name != "node" || f.Node != "n-b" || time.Since(begun) > rpc.ReadTime {
			t.Errorf("after %v: %+v, %v", time.Since(begun), got.There, err)
		}
		time.Sleep(time.Hour) // until it has ended
	})
}

func TestFindingTheEnds(t *testing.T) {
	known := overlay.Copy{
		Endpoints: []overlay.Endpoint{
			endpoint("a", "n1", "blue", "10.0.0.2"), endpoint("a", "n1", "red", "10.1.0.2"),
			endpoint("b", "n2", "red", "10.1.0.9"), endpoint("c", "n2", "green", "10.2.0.9"), endpoint("d", "n2", "blue", "10.0.0.8"),
		},
		Nodes: []overlay.NodeRow{{ID: "n2", Name: "n2", Addr: "192.0.2.2:5377"}},
		Services: []overlay.ServiceRow{
			{Name: "api", NetworkID: "blue", Network: "blue", VIPs: []netip.Addr{netip.MustParseAddr("10.0.0.77")}, Ports: []overlay.ServicePort{{Proto: "tcp", Port: 80, Target: 8080}}, Backends: []overlay.BackendRow{
				{Endpoint: "x", Workload: "x", Out: "unhealthy"}, {Endpoint: "dblue", Workload: "d", Used: true},
			}},
			{Name: "idle", NetworkID: "red", Network: "red"},
		},
	}
	tcp := func(p uint16) overlay.ProtoPort { return overlay.ProtoPort{Proto: "tcp", Port: p} }
	for _, tt := range []struct {
		from, to string
		port     overlay.ProtoPort
		want     string // the network, the other end and the port, or the error
	}{
		{"a", "b", tcp(80), "red b 10.1.0.9 80/tcp"},
		{"10.0.0.2", "d", tcp(0), "blue d 10.0.0.8 0/tcp"},
		{"a", "api", tcp(80), "blue d 10.0.0.8 8080/tcp"},
		{"a", "10.0.0.77", overlay.ProtoPort{}, "blue d 10.0.0.8 8080/tcp"},
		{"a", "api", tcp(81), "has no port 81/tcp"},
		{"a", "idle", tcp(0), "red idle invalid IP 0/tcp"},
		{"a", "n2", tcp(80), "blue n2 192.0.2.2 80/tcp"},
		{"a", "192.0.2.2:443", overlay.ProtoPort{}, "blue 192.0.2.2 192.0.2.2 443/tcp"},
		{"a", "198.51.100.1", tcp(80), "blue 198.51.100.1 198.51.100.1 80/tcp"},
		{"a", "c", tcp(80), "none in common"},
		{"a", "a", tcp(80), "are one workload"},
		{"a", "nobody", tcp(80), "no workload or service"},
		{"nobody", "a", tcp(80), "no workload nobody"},
	} {
		w, err := find(known, tracing.Request{From: tt.from, To: tt.to, Port: tt.port})
		got := strings.Join([]string{w.from.NetworkName, w.to.Name, w.to.Addr.String(), w.port.String()}, " ")
		if err != nil {
			got = err.Error()
		}
		if got != tt.want && (err == nil || !strings.Contains(got, tt.want)) {
			t.Errorf("%s to %s: %q, want %q", tt.from, tt.to, got, tt.want)
		}
	}
}
