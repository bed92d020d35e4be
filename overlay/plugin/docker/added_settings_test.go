package docker

import (
	"log/slog"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

func TestDockerKeepsAddedSettings(t *testing.T) {
	subnet := overlay.Subnet{Prefix: netip.MustParsePrefix("10.9.0.0/24")}
	policy := &overlay.NetworkPolicy{Mode: overlay.PolicyAudit}
	for name, tc := range map[string]struct {
		update              overlay.NetworkUpdate
		policy              *overlay.NetworkPolicy
		removed, superseded bool
	}{
		"nothing":          {removed: true, superseded: true},
		"policy":           {policy: policy, superseded: true},
		"policy and label": {policy: policy, update: overlay.NetworkUpdate{Labels: map[string]string{"team": "a"}}},
		"name":             {update: overlay.NetworkUpdate{Name: "other"}, removed: true, superseded: true},
		"subnet":           {update: overlay.NetworkUpdate{Subnets: []overlay.Subnet{subnet}}},
		"multicast":        {update: overlay.NetworkUpdate{Multicast: overlay.MulticastUpdate{Enable: new(true)}}},
		"allowed source":   {update: overlay.NetworkUpdate{Allow: overlay.Allowance{Sources: []netip.Prefix{subnet.Prefix}}}},
	} {
		for heir, want := range map[overlay.NetworkID]bool{"": tc.removed, "new": tc.superseded} {
			spec := overlay.NetworkSpec{
				Name: "app", Driver: overlay.DriverOverlay, IPv4: true, Labels: map[string]string{LabelNetwork: "0123456789abcdef"},
			}
			spec, err := ipam.Update(spec, RecordChange(spec.Labels, tc.update))
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			node := newNode()
			node.networks["old"] = overlay.Network{ID: "old", NetworkSpec: spec, Policy: tc.policy}
			d, err := New(node, node, node, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}

			err = d.removeIfUnused(t.Context(), "old", heir)
			if _, kept := node.networks["old"]; kept == want || kept && overlay.KindOf(err) != overlay.InUse {
				t.Errorf("%s, heir %q: kept = %v (%v), want %v", name, heir, kept, err, !want)
			}
			if want && tc.policy != nil && node.networks[heir].Policy == nil {
				t.Errorf("%s: the heir did not get the policy", name)
			}
		}
	}
}
