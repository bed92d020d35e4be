//go:build linux

package trace

import (
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

func TestFaultBetweenVirtualMachinesIsLocated(t *testing.T) {
	for name, tt := range map[string]struct {
		points      int
		answer      string
		change      func(src, dst *EndState)
		want, found string
	}{
		"no fault":                      {8, answered, func(_, _ *EndState) {}, "", ""},
		"the source is stopped":         {8, answered, func(s, _ *EndState) { s.Local.State = "no carrier" }, "tap on n-a", "no hypervisor"},
		"the destination is stopped":    {6, "", func(_, d *EndState) { d.Local.State = "no carrier" }, "tap on n-b", "no hypervisor"},
		"the tap's redirect is missing": {6, "", func(_, d *EndState) { d.Differs.Tap = "differs" }, "tap on n-b", "differs"},
		"no forwarding entry":           {2, "", func(s, _ *EndState) { s.Differs.Entry = "missing" }, "forwarding entry on n-a", ""},
		"the guest does not reply":      {8, "", func(_, _ *EndState) {}, "guest on n-b", "does not reply"},
		"the guest refuses":             {8, refused, func(_, _ *EndState) {}, "guest on n-b", "cannot be inspected; the probe was refused"},
		"the guest ignores a datagram":  {8, "", func(_, d *EndState) { d.Port = overlay.ProtoPort{Proto: "udp", Port: 53} }, "", ""},
	} {
		src, dst := healthyEnd("a", "b"), healthyEnd("b", "a")
		src.Local.VM, dst.Local.VM = true, true
		tt.change(&src, &dst)
		markCaptured(src, dst, tt.points)
		src.Seen[atWorkload][0].Probe = false // an injected probe does not pass the tap
		a := replyOf(src, false, false)
		if tt.answer != "" {
			a.Answer = tt.answer
		}
		w := join(a, replyOf(dst, false, dst.acceptsDatagram()), false)
		got, found := "", ""
		if w.Fault != nil {
			got, found = w.Fault.Name+" on "+w.Fault.Node, w.Fault.Found
		}
		if got != tt.want || !strings.Contains(found, tt.found) {
			t.Errorf("%s: %q, %q, want %q, %q in %+v", name, got, found, tt.want, tt.found, w.Stages)
		}
		if s := w.Stages[0]; s.Name != tracing.GuestStage || s.Verdict != "" || s.Probe != "" ||
			slices.ContainsFunc(w.Stages, func(s tracing.Stage) bool { return s.Name == ownFirewall || s.Name == listener }) {
			t.Errorf("%s: the path claims to know the inside of a guest: %+v", name, w.Stages)
		}
	}
}
