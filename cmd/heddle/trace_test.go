package main

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Trace reports a firewall fault if the destination is named "lost".
func (d *fakeDaemon) Trace(_ context.Context, r tracing.Request) (t tracing.Trace, _ error) {
	t.From = tracing.End{Name: r.From, Node: "n1", Addr: netip.MustParseAddr("10.0.0.2")}
	t.To = tracing.End{Name: r.To, Node: "n2", Addr: netip.MustParseAddr("10.0.0.9")}
	t.Network, t.Port = "blue", r.Port
	stage := tracing.Stage{Name: "allow-set", Node: "n1", Wanted: "vxlan0", Found: "as wanted; \x1b[2J", Verdict: overlay.Good, Probe: tracing.Arrived}
	t.There = tracing.Way{Answer: "answered", Stages: []tracing.Stage{stage}}
	t.Back = t.There
	if r.To == "lost" {
		stage.Name, stage.Verdict, stage.Mend = "host's firewall", overlay.Problem, "nft delete rule"
		t.There = tracing.Way{Answer: "no answer", Stages: append(t.There.Stages, stage), Fault: &stage}
	}
	return t, nil
}

func TestTrace(t *testing.T) {
	d := startFake(t)
	for _, tt := range []struct {
		line string
		code int
		want string // expected substrings in order, separated by |
	}{
		{"web db", 0, "web on n1 (10.0.0.2) → db on n2 (10.0.0.9), network blue, echo request|forward|answered; 1 stages passed|return"},
		{"web db -v --port 80", 0, "80/tcp|forward|answered|STAGE|VTEP allowlist|return|STAGE|VTEP allowlist"},
		{"web lost", 1, "forward|no answer|host's firewall on n1: as desired; \\x1b[2J|→ nft delete rule|STAGE|VTEP allowlist|n1|ok|arrived|host's firewall|problem"},
		{"web lost --format json", 1, `"There"|"allow-set"|"as wanted|"Fault"|"Mend": "nft delete rule"`},
		{"web lost --format {{.There.Fault.Name}}", 1, "host's firewall"},
		{"web", 2, "TO"},
		{"web db --port 80-90", 2, "one port"},
		{"web db --port 80/sctp", 2, "tcp or udp"},
	} {
		code, stdout, stderr := d.exec(t.Context(), "", nil, append([]string{"trace"}, strings.Fields(tt.line)...)...)
		rest := stdout + stderr
		for word := range strings.SplitSeq(tt.want, "|") {
			_, after, found := strings.Cut(rest, word)
			if !found {
				t.Errorf("trace %s: %q is missing or out of order:\n%s%s", tt.line, word, stdout, stderr)
				break
			}
			rest = after
		}
		if code != tt.code {
			t.Errorf("trace %s: exit code %d, want %d: %s", tt.line, code, tt.code, stderr)
		}
	}
}
