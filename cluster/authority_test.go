package cluster

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

func TestWorkerUpdates(t *testing.T) {
	const own = overlay.LabelUsedBy + "app"
	open, readOnly := overlay.Params{}, overlay.Params{ReadOnlyWorkers: true}
	policy := &overlay.NetworkPolicy{Nodes: "zone=prod"}
	label := func(key string) map[string]string { return map[string]string{key: "x"} }
	rules, subnets := &overlay.NetworkPolicy{}, []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.1.0.0/24")}}
	for name, tt := range map[string]struct {
		params overlay.Params
		policy *overlay.NetworkPolicy
		update state.UpdateNetwork
		want   string
	}{
		"rename without a policy": {open, nil, state.UpdateNetwork{Name: "red"}, ""},
		"rename with only rules":  {open, rules, state.UpdateNetwork{Name: "red"}, "has a policy"},
		"label with only rules":   {open, rules, state.UpdateNetwork{Labels: label("a")}, ""},
		"label if restricted":     {open, policy, state.UpdateNetwork{Labels: label("a")}, "restricts nodes or tags"},
		"label if read-only":      {readOnly, nil, state.UpdateNetwork{Labels: label("a")}, "--read-only-workers"},
		"own usage":               {readOnly, policy, state.UpdateNetwork{Labels: label(own)}, ""},
		"end of own usage":        {readOnly, policy, state.UpdateNetwork{DropLabels: []string{own}}, ""},
		"usage of another node":   {readOnly, nil, state.UpdateNetwork{DropLabels: []string{overlay.LabelUsedBy + "lab"}}, "manager"},
		"own usage and a label":   {readOnly, nil, state.UpdateNetwork{Labels: label(own), DropLabels: []string{"a"}}, "manager"},
		"own usage and a subnet":  {readOnly, nil, state.UpdateNetwork{Labels: label(own), Subnets: subnets}, "manager"},
		"own usage and a name":    {readOnly, nil, state.UpdateNetwork{Labels: label(own), Name: "red"}, "manager"},
	} {
		err := checkWorkerUpdate(tt.params, overlay.Network{Policy: tt.policy}, "app", tt.update)
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", name, err, tt.want)
		}
	}
}

func TestReadOnlyWorkers(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	type request struct {
		method, path string
		body         any
	}
	api := web("blue")
	api.Name = "api"
	labels := map[string]string{"a": "b"}
	changes := []request{
		{"POST", "/v1/networks", spec("red")},
		{"PATCH", "/v1/networks/blue", overlay.NetworkUpdate{Labels: labels}},
		{"POST", "/v1/services", api},
		{"PATCH", "/v1/services/web", overlay.ServiceUpdate{Labels: labels}},
		{"DELETE", "/v1/services/web", nil},
		{"DELETE", "/v1/networks/spare", nil},
	}
	succeed := func(h *host, all ...request) {
		t.Helper()
		for _, r := range all {
			if err := h.do(r.method, r.path, r.body, nil); err != nil {
				t.Fatalf("%s: %s %s: %v", h.name, r.method, r.path, err)
			}
		}
	}
	set := func(on bool) request {
		return request{"PATCH", "/v1/cluster", overlay.ClusterUpdate{ReadOnlyWorkers: &on}}
	}
	succeed(a, set(true), request{"POST", "/v1/networks", spec("blue")}, request{"POST", "/v1/networks", spec("spare")},
		request{"POST", "/v1/services", web("blue")})
	for _, r := range append(changes, set(false)) {
		if err := b.do(r.method, r.path, r.body, nil); overlay.KindOf(err) != overlay.Denied || !strings.Contains(err.Error(), "on a manager") {
			t.Errorf("a worker's %s %s: %v", r.method, r.path, err)
		}
	}
	succeed(b, request{"GET", "/v1/services", nil}, request{"POST", "/v1/grant", map[string]string{"network": "blue"}})
	if err := b.do("POST", "/v1/grant", map[string]string{"network": "blue", "move": "vm1"}, nil); overlay.KindOf(err) != overlay.Denied {
		t.Errorf("a worker's move: %v", err)
	}
	succeed(a, set(false))
	succeed(b, changes...)
}
