//go:build linux

package trace

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

func TestPolicyExplainsDroppedProbes(t *testing.T) {
	allowed := &tracing.Stage{Name: policyStageName, Found: "allowed by rule 1", Verdict: overlay.Good}
	denied := &tracing.Stage{Name: policyStageName, Found: "denied", Verdict: overlay.Problem}
	for name, c := range map[string]struct {
		policy   *tracing.Stage
		answered bool
		summary  string
	}{
		"allowed in one direction": {allowed, true, "allowed by rule 1"},
		"denied":                   {denied, false, "denied"},
		"denied but not dropped":   {denied, true, "denied, but the probe passed"},
	} {
		a, b := healthyEnd("a", "b"), healthyEnd("b", "a")
		src, dst := replyOf(a, c.answered, false), replyOf(b, false, c.answered)
		src.Policy, dst.Policy = c.policy, denied
		forward, back := joinUnderPolicy(src, dst, "tcp")
		got := namePolicy(tracing.Trace{There: withPolicy(forward, src), Back: back})
		blamesPolicy := got.There.Fault != nil && got.There.Fault.Name == policyStageName
		if got.Policy != c.summary || back.Fault != nil || blamesPolicy != (c.policy == denied) || !blamesPolicy && got.There.Fault != nil {
			t.Errorf("%s: got %q, with faults %+v and %+v", name, got.Policy, got.There.Fault, back.Fault)
		}
	}
}
