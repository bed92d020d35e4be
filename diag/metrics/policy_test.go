package metrics

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

func (f *fake) PolicyCounters(datapath.NS) (datapath.PolicyCounters, error) {
	return datapath.PolicyCounters{Denied: 3, Audited: 4, Omitted: 5}, f.err
}

func TestPolicyCounters(t *testing.T) {
	f := &fake{}
	m := New(f.node)
	m.Begin()
	f.network("blue", 1, 0)
	if text := read(t, m.Handler()); strings.Contains(text, "heddle_policy_") {
		t.Error("a network without a policy has policy metrics")
	}
	f.networks[0].Network.Policy = &overlay.NetworkPolicy{}
	expect(t, read(t, m.Handler()),
		`heddle_policy_denied_packets_total{action="dropped",network="blue"} 3`,
		`heddle_policy_denied_packets_total{action="audited",network="blue"} 4`,
		`heddle_policy_omitted_log_entries_total{network="blue"} 5`)
}
