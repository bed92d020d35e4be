//go:build linux

package trace

import (
	"testing"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// The source's probe arrives and it gets no reply. That is a fault on the return path, unless the
// application has ignored a datagram and the return path works.
func TestMissingReply(t *testing.T) {
	noAnswer := hostinfo.ErrNoAnswer.Error()
	for name, tt := range map[string]struct {
		proto    string
		points   int  // capture points that the reply passes
		pings    bool // the policy allows the destination's ping, and it is answered
		firewall bool // a rule on the source's host drops VXLAN
		older    bool // the nodes do not follow replies
		tunnel   string
		want     string
	}{
		"a firewall":                    {proto: "tcp", points: 5, firewall: true, want: "host's firewall on n-a"},
		"a firewall, with older nodes":  {proto: "icmp", points: 5, firewall: true, older: true, want: "host's firewall on n-a"},
		"between the hosts":             {proto: "udp", points: 4, want: "underlay on n-b"},
		"although ping works":           {proto: "tcp", points: 4, pings: true, want: "underlay on n-b"},
		"ignored":                       {proto: "udp", tunnel: answered},
		"ignored, and ping works":       {proto: "udp", pings: true},
		"ignored, behind a firewall":    {proto: "udp", firewall: true, want: "host's firewall on n-a"},
		"ignored, with a harmless rule": {proto: "udp", firewall: true, tunnel: answered},
		"ignored, with a broken tunnel": {proto: "udp", tunnel: noAnswer, want: "underlay on n-b"},
	} {
		a, b := healthyEnd("a", "b"), healthyEnd("b", "a")
		markCaptured(a, b, 8)
		for i := range min(tt.points, 4) {
			b.Seen[i][1].Answer = true
		}
		for i := 4; i < tt.points; i++ {
			a.Seen[7-i][0].Answer = true
		}
		if tt.firewall {
			a.FirewallProblems = []ruleset.Problem{{Chain: "inet f i", Traffic: "it", Remedy: ruleset.Remedy{Command: "nft x"}}}
		}

		src, dst := replyOf(a, false, false), replyOf(b, tt.pings, true)
		if dst.Tunnel = tt.tunnel; !tt.older {
			src.ReplyIn, dst.ReplyOut = a.forReplies().in(), b.forReplies().out()
		}
		if !tt.pings {
			dst.Policy = &tracing.Stage{Name: policyStageName, Verdict: overlay.Problem}
		}

		forward, back := joinUnderPolicy(src, dst, tt.proto)
		got := ""
		if back.Fault != nil {
			got = back.Fault.Name + " on " + back.Fault.Node
		}
		if got != tt.want || forward.Fault != nil || (forward.Answer == ignored) != (tt.want == "") {
			t.Errorf("%s: got the fault %q, want %q; the forward path has %q, %+v", name, got, tt.want, forward.Answer, forward.Fault)
		}
	}
}
