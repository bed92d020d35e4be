package kernel

import (
	"context"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath/hostinfo"
)

// On a busy host, a capture may end before its reader has run. It still reports what has passed, and nothing else.
func TestCaptureReportsUnreadProbes(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	ns := h.Workload(t, "web")
	ip(t, ns.Path, "link", "set", "lo", "up")
	ip(t, ns.Path, "link", "add", "unused", "up", "type", "bridge")

	tracer := hostinfo.Tracer{Host: h.Host}
	sent := hostinfo.Probe{From: netip.MustParseAddr("127.0.0.1"), To: netip.MustParseAddr("127.0.0.2"), Proto: "icmp", Mark: 61000}
	unsent := sent
	unsent.Mark++
	send := func() {
		if err := tracer.SendProbe(t.Context(), ns, sent, 0); err != nil {
			t.Error(err)
		}
	}

	ended, end := context.WithCancel(t.Context())
	end()
	points := []hostinfo.CapturePoint{{NS: ns, Link: "lo"}, {NS: ns, Link: "unused"}}
	seen := tracer.Watch(ended, points, []hostinfo.Probe{sent, unsent}, send, func(hostinfo.CaptureResults) bool { return false })

	for point, want := range [][2]hostinfo.CaptureResult{{{Probe: true, Answer: true}, {}}, {}} {
		if got := [2]hostinfo.CaptureResult(seen[point]); got != want {
			t.Errorf("%s: got %+v, want %+v", points[point].Link, got, want)
		}
	}
}
