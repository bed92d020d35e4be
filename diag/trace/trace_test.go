//go:build linux

package trace

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// healthyEnd returns a healthy end at which no probe has been captured yet.
func healthyEnd(here, other string) EndState {
	r := EndState{
		Node: "n-" + here, Peer: "n-" + other, Network: "blue", Subnets: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")},
		Local:  Workload{Name: here, Addr: netip.MustParseAddr("10.0.0.2"), Link: "eth0", State: "up", Enter: "in " + here + " "},
		Remote: Workload{Name: other, Addr: netip.MustParseAddr("10.0.0.9")},
		Route:  hostinfo.RouteResult{Link: "eth0"}, HostRoute: hostinfo.RouteResult{Link: "ens1"},
		VTEP: netip.MustParseAddr("192.0.2.9"), VNI: 7, MTU: 1500, Passed: []int{576, 1500},
		Seen: make(hostinfo.CaptureResults, 4),
	}
	for i := range r.Seen {
		r.Seen[i] = make([]hostinfo.CaptureResult, 2)
	}
	return r
}

// markCaptured marks a probe as seen at the first n capture points: four at the sender, then four
// at the receiver.
func markCaptured(from, to EndState, n int) {
	for i := range min(n, 4) {
		from.Seen[i][0].Probe = true
	}
	for i := 4; i < n; i++ {
		to.Seen[7-i][1].Probe = true
	}
}

// replyOf returns the reply that a node would send for r.
func replyOf(r EndState, reached, replies bool) reply {
	r.Answer = hostinfo.ErrNoAnswer.Error()
	if reached {
		r.Answer = answered
	}
	return reply{node: r.Node, EndReply: tracing.EndReply{Out: r.out(), In: r.in(), Answer: r.Answer, Replied: replies}}
}

// queued returns a limit in bits per second, with some bytes in its queue.
func queued(rate overlay.Rate, backlog uint64, isOut bool) doctor.Shaper {
	return doctor.Shaper{Limit: overlay.Limit{Rate: rate}, ShaperQueue: hostinfo.ShaperQueue{Dropped: 7, Backlog: backlog}, IsOut: isOut}
}

// Each fault is attributed to the right stage, with its fix.
func TestFaultIsLocated(t *testing.T) {
	relayed := overlay.PeerPath{Kind: overlay.PathRelayed, Relay: "n-c", EncryptedOnly: true}
	firewall := func(out bool) []doctor.RefusingChain {
		return []doctor.RefusingChain{{Chain: "inet own chain", Out: out}}
	}
	for name, tt := range map[string]struct {
		points    int // capture points that the probe passes
		change    func(src, dst *EndState)
		want, fix string // STAGE on NODE
	}{
		"no fault":                {8, func(_, _ *EndState) {}, "", ""},
		"a firewall at the start": {0, func(n, _ *EndState) { n.Firewall = firewall(true) }, "own firewall on n-a", "in a nft insert rule"},
		"no route": {0, func(n, _ *EndState) {
			n.Route = hostinfo.RouteResult{Sink: "blackhole", SinkRoute: "blackhole 10.0.0.0/8"}
		}, "route on n-a", "in a ip route del blackhole 10.0.0.0/8"},
		"a routing rule":       {0, func(n, _ *EndState) { n.Route = hostinfo.RouteResult{Sink: "prohibit"} }, "route on n-a", "in a ip rule show"},
		"no neighbour":         {0, func(n, _ *EndState) { n.Differs.Neighbor = "missing" }, "neighbour on n-a", "heddle doctor   # on n-a"},
		"an interface is down": {0, func(n, _ *EndState) { n.Local.State, n.Route = "down", hostinfo.RouteResult{} }, "interface on n-a", "in a ip link set eth0 up"},
		"a spoofed address":    {2, func(n, _ *EndState) { n.SpoofedFrames = 3 }, "source guard on n-a", "heddle doctor   # on n-a"},
		"no bridge":            {2, func(n, _ *EndState) { n.Differs.Bridge = "missing" }, "bridge on n-a", ""},
		"no forwarding entry":  {2, func(n, _ *EndState) { n.Differs.Entry = "missing" }, "forwarding entry on n-a", ""},
		"a route of the host": {3, func(n, _ *EndState) {
			n.HostRoute = hostinfo.RouteResult{Sink: "unreachable", SinkRoute: "unreachable 192.0.2.9/32"}
		}, "underlay on n-a", "ip route del unreachable 192.0.2.9"},
		"between the hosts":             {4, func(_, _ *EndState) {}, "underlay on n-a", ""},
		"unencrypted on a relayed path": {4, func(n, _ *EndState) { n.Path = relayed }, "underlay on n-a", "on n-b, to find a rule that blocks the direct path"},
		"no common address family":      {2, func(n, _ *EndState) { n.Path, n.VTEP = relayed, netip.Addr{} }, "underlay on n-a", "blocks the direct path"},
		"encrypted on a relayed path":   {8, func(n, _ *EndState) { n.Path, n.Encrypted = relayed, true }, "", ""},
		"a firewall of the host": {5, func(_, f *EndState) {
			f.FirewallProblems = []ruleset.Problem{{Chain: "inet f i", Traffic: "it", Remedy: ruleset.Remedy{Command: "nft x"}}}
		}, "host's firewall on n-b", "nft x"},
		"a starved limit at the start":         {2, func(n, _ *EndState) { n.Limits.Bandwidth.Out = queued(10_000, 5000, true) }, "bandwidth limit on n-a", "update a --network blue --rate-out RATE"},
		"a starved limit at the end":           {7, func(_, f *EndState) { f.Limits.Bandwidth.In = queued(10_000, 5000, false) }, "bandwidth limit on n-b", "update b --network blue --rate-in RATE"},
		"a starved limit holds up ARP":         {0, func(n, _ *EndState) { n.Limits.Bandwidth.Out = queued(10_000, 5000, true) }, "bandwidth limit on n-a", "--rate-out"},
		"a starved limit holds up ARP's reply": {0, func(n, _ *EndState) { n.Limits.Bandwidth.In = queued(10_000, 5000, false) }, "bandwidth limit on n-a", "--rate-in"},
		"a full limit that the probe passes":   {8, func(n, _ *EndState) { n.Limits.Bandwidth.Out = queued(10_000, 5000, true) }, "", ""},
		"a busy limit beside a fault":          {2, func(n, _ *EndState) { n.Limits.Bandwidth.Out, n.SpoofedFrames = queued(10_000_000, 50_000, true), 1 }, "source guard on n-a", ""},
		"the VTEP allowlist":                   {5, func(_, f *EndState) { f.Differs.Allow = "missing" }, "allow-set on n-b", ""},
		"the destination's bridge port":        {6, func(_, f *EndState) { f.Differs.Port = "down" }, "bridge on n-b", ""},
		"a firewall at the end":                {8, func(_, f *EndState) { f.Firewall = firewall(false) }, "own firewall on n-b", "in b nft insert rule"},
		"a firewall that blocks replies":       {8, func(_, f *EndState) { f.Firewall = firewall(true) }, "own firewall on n-b", ""},
		"large packets are dropped":            {8, func(n, _ *EndState) { n.Passed = []int{576, 1400} }, "underlay on n-a", "ip link set ens1 mtu 1400"},
	} {
		src, dst := healthyEnd("a", "b"), healthyEnd("b", "a")
		tt.change(&src, &dst)
		markCaptured(src, dst, tt.points)
		reached := tt.points == 8 && len(dst.Firewall) == 0
		w := join(replyOf(src, reached, false), replyOf(dst, false, reached), false)
		got, fix := "", ""
		if w.Fault != nil {
			got, fix = w.Fault.Name+" on "+w.Fault.Node, w.Fault.Mend
		}
		if got != tt.want || !strings.Contains(fix, tt.fix) {
			t.Errorf("%s: %q, %q, want %q, %q in %+v", name, got, fix, tt.want, tt.fix, w.Stages)
		}
	}
}

// A rule of the host that stops a probe to the outside is the only fault, whether it drops or rejects.
func TestForwardRuleIsTheFault(t *testing.T) {
	for name, tt := range map[string]struct {
		answer string
		points int
		want   string
	}{
		"dropped":                    {hostinfo.ErrNoAnswer.Error(), 3, hostFirewall},
		"rejected":                   {refused, 3, hostFirewall},
		"refused by the destination": {refused, 4, "host's route"},
	} {
		r := healthyEnd("a", "b")
		r.Outside, r.Remote.Addr = true, netip.MustParseAddr("192.0.2.2")
		r.FirewallProblems = []ruleset.Problem{{Chain: "ip filter FORWARD", Traffic: "it", Remedy: ruleset.Remedy{Command: "allow"}}}
		markCaptured(r, r, tt.points)
		src := replyOf(r, false, false)
		src.Answer = tt.answer

		w := join(src, reply{}, false)
		faults := slices.DeleteFunc(w.Stages, func(s tracing.Stage) bool { return !isProblem(s) })
		if w.Fault == nil || w.Fault.Name != tt.want || len(faults) != 1 {
			t.Errorf("%s: got %+v and %+v, want only %q", name, w.Fault, faults, tt.want)
		}
	}
}

// A host's NAT may change the port by which a capture recognizes the probe. A reply proves that it has left.
func TestProbeThatIsNotCapturedOnTheHost(t *testing.T) {
	for answer, wantFault := range map[string]bool{answered: false, hostinfo.ErrNoAnswer.Error(): true} {
		r := healthyEnd("a", "b")
		r.Outside, r.Remote.Addr, r.Answer = true, netip.MustParseAddr("192.0.2.2"), answer
		markCaptured(r, r, atHost)

		for _, stages := range [][]tracing.Stage{r.out(), r.in()} {
			if slices.ContainsFunc(stages, isProblem) != wantFault {
				t.Errorf("%s: got %+v, want a fault: %v", answer, stages, wantFault)
			}
		}
	}
}

// Traces that run at the same time would take each other's port and packets.
func TestProbeMarksDoNotRepeat(t *testing.T) {
	isUsed := map[uint16]bool{}
	for range 1000 {
		mark := newProbeMark()
		if isUsed[mark] || mark < firstProbeMark {
			t.Fatalf("got %d after %d marks", mark, len(isUsed))
		}
		isUsed[mark] = true
	}
}

// A reply overrides a firewall rule that seemed to drop the probe. A refusal is attributed to a
// closed port or to a rejecting firewall.
func TestProbeResultOverridesInspection(t *testing.T) {
	for name, tt := range map[string]struct {
		answer string
		change func(dst *EndState)
		want   string
	}{
		"answered": {answered, func(f *EndState) {
			f.FirewallProblems = []ruleset.Problem{{Chain: "inet f i", Traffic: "it", Remedy: ruleset.Remedy{Command: "nft x"}}}
		}, ""},
		"answered by another program": {answered, func(f *EndState) { f.Port.Port = 80 }, ""},
		"refused":                     {refused, func(f *EndState) { f.Port.Port = 80 }, "listener"},
		"refused by a firewall": {refused, func(f *EndState) {
			f.Port.Port, f.Listens, f.Firewall = 80, true, []doctor.RefusingChain{{Chain: "inet own chain"}}
		}, "own firewall"},
	} {
		src, dst := healthyEnd("a", "b"), healthyEnd("b", "a")
		tt.change(&dst)
		a := replyOf(src, true, false)
		a.Answer = tt.answer
		got := ""
		if f := join(a, replyOf(dst, true, true), false).Fault; f != nil {
			got = f.Name
		}
		if got != tt.want {
			t.Errorf("%s: %q, want %q", name, got, tt.want)
		}
	}
}

// A lost reply is not blamed on the forward path.
func TestLostReply(t *testing.T) {
	src, dst := healthyEnd("a", "b"), healthyEnd("b", "a")
	markCaptured(src, dst, 8)
	markCaptured(dst, src, 4)
	a, b := replyOf(src, false, false), replyOf(dst, false, true)
	forward, back := joinBoth(a, b)
	if forward.Fault != nil || !strings.Contains(forward.Answer, "return path") {
		t.Errorf("forward path: %+v", forward)
	}
	if f := back.Fault; f == nil || f.Name != "underlay" || f.Node != "n-b" {
		t.Errorf("return path: %+v", back)
	}
	// Only TCP is lost.
	src, dst = healthyEnd("a", "b"), healthyEnd("b", "a")
	markCaptured(src, dst, 5)
	forward, _ = joinBoth(replyOf(src, false, false), replyOf(dst, true, false))
	if f := forward.Fault; f == nil || !strings.Contains(f.Found, "checksums") || f.Mend == "" {
		t.Errorf("forward path: %+v", forward)
	}
	// The application ignores a datagram.
	if forward, _ = joinBoth(replyOf(src, false, false), replyOf(dst, true, true)); forward.Fault != nil || !strings.Contains(forward.Answer, "does not reply") {
		t.Errorf("forward path: %+v", forward)
	}
	// b receives the probe, but has no FDB entry for the reply.
	src, dst = healthyEnd("a", "b"), healthyEnd("b", "a")
	markCaptured(src, dst, 8)
	dst.Differs.Entry = "missing"
	forward, back = joinBoth(replyOf(src, false, false), replyOf(dst, false, false))
	if f := back.Fault; forward.Fault != nil || f == nil || f.Name != "forwarding entry" {
		t.Errorf("forward path: %+v, return path: %+v", forward, back)
	}
}

// hungNode never responds, and ignores cancellation.
type hungNode struct{ rpc.Inspector }

func (hungNode) TraceEnd(context.Context, tracing.EndRequest) (r tracing.EndReply, _ error) {
	time.Sleep(time.Hour)
	return r, errors.New("too late")
}

// healthyNode reports a healthy end.
type healthyNode struct{ rpc.Inspector }

func (healthyNode) TraceEnd(context.Context, tracing.EndRequest) (tracing.EndReply, error) {
	r := healthyEnd("a", "b")
	markCaptured(r, r, 4)
	return replyOf(r, false, false).EndReply, nil
}

func endpoint(name, node, network, ip string) overlay.Endpoint {
	return overlay.Endpoint{
		ID: overlay.EndpointID(name + network), Name: name, Node: overlay.NodeID(node), NodeName: node,
		NetworkID: overlay.NetworkID(network), NetworkName: network, IPv4: netip.MustParsePrefix(ip + "/24"),
	}
}

func TestHungNodeIsReported(t *testing.T) {
	known := overlay.Copy{Endpoints: []overlay.Endpoint{endpoint("a", "n-a", "blue", "10.0.0.2"), endpoint("b", "n-b", "blue", "10.0.0.9")}}
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		tr := Tracer{Self: "n-a", Local: healthyNode{}, Node: func(overlay.NodeID) rpc.Inspector { return hungNode{} }}
		got, err := tr.Trace(t.Context(), known, tracing.Request{From: "a", To: "b"})
		if f := got.There.Fault; err != nil || f == nil || f.Name != "node" || f.Node != "n-b" || time.Since(begun) > rpc.ReadTimeout {
			t.Errorf("after %v: %+v, %v", time.Since(begun), got.There, err)
		}
		time.Sleep(time.Hour) // let hungNode's goroutine exit
	})
}

func TestResolve(t *testing.T) {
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
		{"a", "c", tcp(80), "no network in common"},
		{"a", "a", tcp(80), "are the same workload"},
		{"a", "nobody", tcp(80), "not a node, or a workload or service"},
		{"nobody", "a", tcp(80), "workload nobody not found"},
	} {
		w, err := resolve(known, nil, tracing.Request{From: tt.from, To: tt.to, Port: tt.port})
		got := strings.Join([]string{w.from.NetworkName, w.to.Name, w.to.Addr.String(), w.port.String()}, " ")
		if err != nil {
			got = err.Error()
		}
		if got != tt.want && (err == nil || !strings.Contains(got, tt.want)) {
			t.Errorf("%s to %s: %q, want %q", tt.from, tt.to, got, tt.want)
		}
	}
}
