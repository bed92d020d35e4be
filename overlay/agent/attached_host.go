package agent

import (
	"encoding/json"
	"fmt"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
)

// hostSelectorWarning warns if the endpoint attaches the host without a tag to a network whose policy
// has rules for "host", which look as if they applied to it.
func (e *endpoint) hostSelectorWarning(def overlay.Network) []string {
	if !e.Host || len(e.Tags) > 0 || !policy.UsesHost(def.Policy) {
		return nil
	}
	return []string{fmt.Sprintf(
		"the rules for \"host\" in the policy of network %s do not match %s, because an attached host is a workload; give it a tag, and allow that tag",
		def.Name, e.Workload)}
}

// upgradeHostRecords republishes the host's endpoints that an older build attached, so that `heddle
// policy check` recognizes them on other nodes.
func (st *state) upgradeHostRecords() {
	for _, e := range st.endpoints {
		if !e.Host || e.isLost() || e.changing != nil {
			continue
		}

		var stored overlay.Record
		newest := st.network(e.Network).records.Newest(e.ID)
		if err := json.Unmarshal(newest.Signed.Body, &stored); err == nil && !stored.Host {
			st.republishEndpoint(e)
		}
	}
}
